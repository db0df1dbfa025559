/* One direction of a slow link: copies IP packets from one TUN device (standard input) to another (standard output).

       slow_link DELAY_MICROSECONDS MEGABITS_PER_SECOND

   Like a router, it drops a packet that would have to queue for too long. Not every kernel has netem, and a TCP proxy
   would hide the delay and the losses from the sender's congestion control. */
#define _GNU_SOURCE
#include <err.h>
#include <poll.h>
#include <signal.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

enum { MTU = 1500, PACKETS_MAX = 16384, QUEUE_NS_MAX = 50000000, POLL_MS = 1 };

static struct packet {
    int64_t due_ns;
    ssize_t size;
    char bytes[MTU];
} packets[PACKETS_MAX];

static int64_t now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000000LL + now.tv_nsec;
}

int main(int argc, char **argv) {
    if (argc != 3) errx(2, "usage: slow_link DELAY_MICROSECONDS MEGABITS_PER_SECOND");
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    int64_t delay_ns = atoll(argv[1]) * 1000, megabits = atoll(argv[2]), busy_until_ns = 0;
    for (size_t first = 0, end = 0;;) {
        for (; first < end && packets[first % PACKETS_MAX].due_ns <= now_ns(); first++) {
            struct packet *packet = &packets[first % PACKETS_MAX];
            if (write(STDOUT_FILENO, packet->bytes, packet->size) < 0) err(1, "write");
        }
        struct pollfd polled = {.fd = STDIN_FILENO, .events = end - first < PACKETS_MAX ? POLLIN : 0};
        int timeout_ms = first < end ? (packets[first % PACKETS_MAX].due_ns - now_ns()) / 1000000 : 0;
        if (poll(&polled, 1, first == end ? -1 : timeout_ms > POLL_MS ? timeout_ms : POLL_MS) <= 0) continue;

        struct packet *packet = &packets[end % PACKETS_MAX];
        if ((packet->size = read(STDIN_FILENO, packet->bytes, MTU)) < 0) err(1, "read");
        int64_t arrived_ns = now_ns();
        if (busy_until_ns < arrived_ns) busy_until_ns = arrived_ns;
        if (busy_until_ns - arrived_ns > QUEUE_NS_MAX) continue;
        busy_until_ns += packet->size * 8000 / megabits;
        packet->due_ns = busy_until_ns + delay_ns;
        end++;
    }
}
