/* Preloaded into an unchanged server, so that lockstep.py decides when it runs and what its clocks show.

   An *actor* is the main thread, or the thread that writes the log. Where an actor would sleep, it reports to the
   meter and waits for its next turn. Callgrind counts only inside a turn, and its simulated cache is emptied before
   each. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <sys/un.h>
#include <time.h>
#include <unistd.h>

/* Counting bytecodes needs no valgrind. */
#ifdef WITH_CALLGRIND
#include <valgrind/callgrind.h>
#else
#define CALLGRIND_START_INSTRUMENTATION (void)0
#define CALLGRIND_TOGGLE_COLLECT (void)0
#define CALLGRIND_ZERO_STATS (void)0
#define CALLGRIND_DUMP_STATS (void)0
#endif

#define REAL(name) ({ static __typeof__(name) *found; found ? found : (found = dlsym(RTLD_NEXT, #name)); })
#define LOCAL static __thread __attribute__((tls_model("initial-exec")))
#define WALL_NS 1800000000000000000LL
enum { CACHE_BYTES = 1 << 20 }; /* as --LL in counters.py */

static const volatile int64_t *now_ns;
LOCAL struct { int64_t pid, is_main, due_ns, wakes, own_syscalls; } report;
LOCAL int meter, is_counting, is_in_turn;
LOCAL sem_t *disk_orders;

static void leave(void) { report.is_main = 0; }

__attribute__((constructor)) static void start(void) {
    char path[4096];
    snprintf(path, sizeof path, "%s/clock", getenv("LOCKSTEP"));
    int file = open(path, O_RDONLY);
    if ((now_ns = mmap(NULL, 8, PROT_READ, MAP_SHARED, file, 0)) == MAP_FAILED) abort();
    close(file);
    report.is_main = 1;
    pthread_atfork(NULL, NULL, leave);
}

static void begin_turn(void) {
    [[maybe_unused]] static volatile char other_data[CACHE_BYTES];
    for (int at = 0; is_counting && at < CACHE_BYTES; at += 64) other_data[at] = 0;
    report.wakes++;
    is_in_turn = 1;
    if (is_counting) CALLGRIND_TOGGLE_COLLECT;
}

static void end_turn(void) {
    if (!is_in_turn) return;
    if (is_counting) CALLGRIND_TOGGLE_COLLECT;
    is_in_turn = 0;
}

static void run_python(const char *code) {
    int state = ((int (*)(void))dlsym(RTLD_DEFAULT, "PyGILState_Ensure"))();
    ((int (*)(const char *))dlsym(RTLD_DEFAULT, "PyRun_SimpleString"))(code);
    ((void (*)(int))dlsym(RTLD_DEFAULT, "PyGILState_Release"))(state);
}

/* Carry out the meter's orders (Order in lockstep.py) until it says "go". The server ends with the meter. */
static void wait_for_turn(void) {
    if (!meter) {
        struct sockaddr_un address = {.sun_family = AF_UNIX};
        snprintf(address.sun_path, sizeof address.sun_path, "%s/socket", getenv("LOCKSTEP"));
        meter = socket(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0);
        if (connect(meter, (struct sockaddr *)&address, sizeof address)) _exit(1);
        report.pid = getpid();
    }
    for (char order[1024];;) {
        report.own_syscalls += 2;
        send(meter, &report, sizeof report, MSG_NOSIGNAL);
        ssize_t size = TEMP_FAILURE_RETRY(recv(meter, order, sizeof order - 1, 0));
        if (size <= 0) _exit(1);
        order[size] = 0;
        switch (order[0]) {
            case 'g': return;
            case 'i': CALLGRIND_START_INSTRUMENTATION; break;
            case 'c': is_counting = 1; break;
            case 'u': is_counting = 0; break;
            case 'z': CALLGRIND_ZERO_STATS; break;
            case 'd': CALLGRIND_DUMP_STATS; break;
            case 'p': run_python(order + 1); break;
        }
    }
}

int epoll_pwait(int set, struct epoll_event *events, int most, int timeout_ms, const sigset_t *signals) {
    if (!timeout_ms || !report.is_main) return REAL(epoll_pwait)(set, events, most, timeout_ms, signals);
    int count = REAL(epoll_pwait)(set, events, most, 0, signals);
    if (count) return count;
    end_turn();
    report.due_ns = timeout_ms < 0 ? INT64_MAX : *now_ns + timeout_ms * 1000000LL;
    do wait_for_turn(), report.own_syscalls++;
    while (!(count = REAL(epoll_pwait)(set, events, most, 0, signals)) && *now_ns < report.due_ns);
    begin_turn();
    return count;
}

int epoll_wait(int set, struct epoll_event *events, int most, int timeout_ms) {
    return epoll_pwait(set, events, most, timeout_ms, NULL);
}

/* The log's writer is the thread that waits in persistence/durable. */
int sem_wait(sem_t *semaphore) {
    Dl_info caller;
    if (!report.is_main && !disk_orders && dladdr(__builtin_return_address(0), &caller))
        if (strstr(caller.dli_fname, "/durable.")) disk_orders = semaphore;
    if (semaphore != disk_orders) return REAL(sem_wait)(semaphore);
    end_turn();
    report.due_ns = INT64_MAX;
    do wait_for_turn();
    while (sem_trywait(semaphore));
    begin_turn();
    return 0;
}

/* The standby thread of replication/http2 would take a loop that waits for its turn for a blocked one. */
int poll(struct pollfd *files, nfds_t count, int timeout_ms) {
    return REAL(poll)(files, count, count || report.is_main ? timeout_ms : -1);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (!report.is_main && !disk_orders) return REAL(clock_gettime)(clock, time);
    int64_t ns = *now_ns + (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE ? WALL_NS : 0);
    *time = (struct timespec){ns / 1000000000, ns % 1000000000};
    return 0;
}

int gettimeofday(struct timeval *restrict time, void *restrict) {
    struct timespec exact;
    clock_gettime(CLOCK_REALTIME, &exact);
    *time = (struct timeval){exact.tv_sec, exact.tv_nsec / 1000};
    return 0;
}

time_t time(time_t *also) {
    struct timespec exact;
    clock_gettime(CLOCK_REALTIME, &exact);
    return also ? (*also = exact.tv_sec) : exact.tv_sec;
}
