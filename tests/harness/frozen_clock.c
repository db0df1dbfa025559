/* A library for LD_PRELOAD that freezes the wall clock of a Redis or Valkey server. The time, in milliseconds, is read
   from the file that the environment variable FROZEN_CLOCK names.
   The monotonic clock, which drives the server's timers, keeps running. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static int64_t now_ms(void) {
    static volatile int64_t *shared;
    if (!shared) {
        int file = open(getenv("FROZEN_CLOCK"), O_RDONLY);
        shared = mmap(NULL, sizeof *shared, PROT_READ, MAP_SHARED, file, 0);
        if (shared == MAP_FAILED) abort();
        close(file);
    }
    return *shared;
}

int gettimeofday(struct timeval *restrict now, void *restrict zone) {
    if (zone) *(struct timezone *)zone = (struct timezone){0};
    int64_t ms = now_ms();
    *now = (struct timeval){ms / 1000, ms % 1000 * 1000};
    return 0;
}

time_t time(time_t *into) {
    time_t now = now_ms() / 1000;
    if (into) *into = now;
    return now;
}
