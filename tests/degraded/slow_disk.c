/* Runs a program whose syncs can be delayed while it runs.

       slow_disk CONTROL_FILE PROGRAM ARGUMENT...

   The kernel holds each sync until a child of this process lets it continue; see seccomp_unotify(2). Unlike LD_PRELOAD,
   that also works for Go programs, which make their system calls without libc. The program keeps this process's id.
   Needs root and Linux 5.19. */
#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <poll.h>
#include <signal.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

enum { HELD_MAX = 1024, POLL_MS = 2 };

/* The contents of the control file. A new delay also applies to the syncs that are being held. */
struct control {
    int64_t delay_us, delayed_syncs;
};

static int64_t now_us(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000LL + now.tv_nsec / 1000;
}

/* Returns a descriptor that reports each fsync, fdatasync, and pwritev2 with RWF_DSYNC. */
static int intercept_syncs(void) {
    struct sock_filter filter[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fsync, 4, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fdatasync, 3, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_pwritev2, 0, 3),
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, args[5])),
        BPF_JUMP(BPF_JMP | BPF_JSET | BPF_K, RWF_DSYNC, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog program = {sizeof filter / sizeof *filter, filter};
    /* As with a real disk, an ordinary signal does not interrupt the wait. */
    int flags = SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
    int listener = syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags | SECCOMP_FILTER_FLAG_SPEC_ALLOW, &program);
    if (listener < 0) err(1, "seccomp");
    return listener;
}

static void delay_syncs(int listener, volatile struct control *control) {
    static struct held_sync {
        uint64_t id;
        int64_t began_us;
    } held[HELD_MAX];
    for (size_t first = 0, end = 0;;) {
        struct pollfd polled = {.fd = listener, .events = end - first < HELD_MAX ? POLLIN : 0};
        struct seccomp_notif call = {0};
        if (poll(&polled, 1, first < end ? POLL_MS : -1) > 0 && !ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &call)) {
            held[end++ % HELD_MAX] = (struct held_sync){call.id, now_us()};
            if (control->delay_us) control->delayed_syncs++;
        }
        for (; first < end && now_us() >= held[first % HELD_MAX].began_us + control->delay_us; first++) {
            struct seccomp_notif_resp answer = {held[first % HELD_MAX].id, .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE};
            ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &answer);
        }
    }
}

int main(int argc, char **argv) {
    if (argc < 3) errx(2, "usage: slow_disk CONTROL_FILE PROGRAM ARGUMENT...");
    int file = open(argv[1], O_RDWR | O_CLOEXEC);
    struct control *control = mmap(NULL, sizeof *control, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (control == MAP_FAILED) err(1, "%s", argv[1]);
    int listener = intercept_syncs();
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    pid_t parent = getpid(), child = fork();
    if (child < 0) err(1, "fork");
    if (child == 0) {
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        if (getppid() == parent) delay_syncs(listener, control);
        return 0;
    }
    execvp(argv[2], argv + 2);
    err(1, "%s", argv[2]);
}
