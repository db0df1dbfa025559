"""The monotonic clock, for compiled modules that time commands."""

from posix.time cimport CLOCK_MONOTONIC, CLOCK_MONOTONIC_COARSE, clock_getres, clock_gettime, timespec


cdef inline long long now_ns() noexcept nogil:
    cdef timespec now
    clock_gettime(CLOCK_MONOTONIC, &now)
    return now.tv_sec * 1_000_000_000LL + now.tv_nsec


cdef inline long long last_tick_ns() noexcept nogil:
    """Return the time of the kernel's last tick, which takes a fraction of the time of ``now_ns``."""
    cdef timespec tick
    clock_gettime(CLOCK_MONOTONIC_COARSE, &tick)
    return tick.tv_sec * 1_000_000_000LL + tick.tv_nsec


cdef inline long long tick_period_ns() noexcept nogil:
    cdef timespec period
    clock_getres(CLOCK_MONOTONIC_COARSE, &period)
    return period.tv_sec * 1_000_000_000LL + period.tv_nsec
