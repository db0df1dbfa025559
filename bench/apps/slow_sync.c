/* A library for LD_PRELOAD that gives a server a disk of its own, whose syncs take SYNC_MICROSECONDS.

   The real sync is left out, because all servers of a benchmark share one real disk. */
#define _GNU_SOURCE
#include <errno.h>
#include <stdlib.h>
#include <sys/uio.h>
#include <time.h>

static int sleep_for_sync(void) {
    struct timespec left = {.tv_nsec = atol(getenv("SYNC_MICROSECONDS")) * 1000};
    while (nanosleep(&left, &left) && errno == EINTR) continue;
    return 0;
}

int fsync(int) { return sleep_for_sync(); }
int fdatasync(int) { return sleep_for_sync(); }

/* Redan writes and syncs its log with one call. */
ssize_t pwritev2(int file, const struct iovec *parts, int count, off_t offset, int flags) {
    ssize_t written = pwritev(file, parts, count, offset);
    if (written > 0 && (flags & RWF_DSYNC)) sleep_for_sync();
    return written;
}

ssize_t pwritev64v2(int file, const struct iovec *parts, int count, off64_t offset, int flags)
    __attribute__((alias("pwritev2")));
