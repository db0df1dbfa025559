/* Proxies that put a distance between servers on 127.0.0.1. In C, because it shares the cores with the servers.

       distance MICROSECONDS OUTER_PORT INNER_PORT...

   Each byte to or from an outer port is passed on after MICROSECONDS. An empty line says that all ports listen. The
   program ends with its standard input. */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

enum { SOCKETS_MAX = 256, READ_BYTES = 1 << 16 };

/* Bytes on their way. One without any closes both sockets. All take equally long, so one queue keeps them in order. */
struct packet {
    struct packet *next;
    long long due_ns;
    int source, target, size;
    char bytes[];
};

static struct packet *first, **last = &first;
/* These have an element for each descriptor. */
static struct pollfd polled[SOCKETS_MAX];
static int inner_port[SOCKETS_MAX], partner[SOCKETS_MAX], descriptor_count;

static long long now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000000LL + now.tv_nsec;
}

static struct sockaddr_in address_of(int port) {
    return (struct sockaddr_in){.sin_family = AF_INET, .sin_port = htons(port), .sin_addr = {htonl(INADDR_LOOPBACK)}};
}

static void watch(int descriptor, int its_partner) {
    if (descriptor < 0 || descriptor >= SOCKETS_MAX) perror("distance"), exit(1);
    setsockopt(descriptor, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    polled[descriptor] = (struct pollfd){.fd = descriptor, .events = POLLIN};
    partner[descriptor] = its_partner;
    if (descriptor >= descriptor_count) descriptor_count = descriptor + 1;
}

static void accept_on(int listener) {
    struct sockaddr_in address = address_of(inner_port[listener]);
    int outer = accept(listener, NULL, NULL), inner = socket(AF_INET, SOCK_STREAM, 0);
    if (outer < 0 || connect(inner, (struct sockaddr *)&address, sizeof address)) {
        close(outer);
        close(inner);
        return;
    }
    watch(outer, inner);
    watch(inner, outer);
}

static void receive_from(int source, long long delay_ns) {
    static char bytes[READ_BYTES];
    ssize_t size = read(source, bytes, sizeof bytes);
    if (size <= 0) size = 0, polled[source].fd = polled[partner[source]].fd = -1;
    struct packet *packet = malloc(sizeof *packet + size);
    *packet = (struct packet){NULL, now_ns() + delay_ns, source, partner[source], size};
    memcpy(packet->bytes, bytes, size);
    *last = packet;
    last = &packet->next;
}

static void send_first(void) {
    struct packet *packet = first;
    if (!(first = packet->next)) last = &first;
    if (packet->size) send(packet->target, packet->bytes, packet->size, MSG_NOSIGNAL);
    else close(packet->source), close(packet->target);
    free(packet);
}

int main(int argc, char **argv) {
    if (argc < 4 || argc % 2) return fputs("usage: distance MICROSECONDS OUTER_PORT INNER_PORT...\n", stderr), 2;
    prctl(PR_SET_TIMERSLACK, 1);
    for (int i = 0; i < SOCKETS_MAX; i++) polled[i].fd = -1;
    watch(STDIN_FILENO, -1);
    for (int i = 2; i < argc; i += 2) {
        struct sockaddr_in address = address_of(atoi(argv[i]));
        int listener = socket(AF_INET, SOCK_STREAM, 0);
        if (bind(listener, (struct sockaddr *)&address, sizeof address) || listen(listener, 64)) listener = -1;
        watch(listener, -1);
        inner_port[listener] = atoi(argv[i + 1]);
    }
    puts("");
    fflush(stdout);
    for (long long delay_ns = atoll(argv[1]) * 1000;;) {
        while (first && first->due_ns <= now_ns()) send_first();
        long long left_ns = first ? first->due_ns - now_ns() : 0;
        struct timespec timeout = {.tv_nsec = left_ns > 0 ? left_ns : 0};
        if (ppoll(polled, descriptor_count, first ? &timeout : NULL, NULL) <= 0) continue;
        if (polled[STDIN_FILENO].revents) return 0;
        for (int i = 1; i < descriptor_count; i++) {
            if (!polled[i].revents || polled[i].fd < 0) continue;
            if (inner_port[i]) accept_on(i);
            else receive_from(i, delay_ns);
        }
    }
}
