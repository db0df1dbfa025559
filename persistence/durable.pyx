"""The write slot of the real disk (persistence/write_slot): a thread that writes and syncs without the GIL.

It is an ordinary Python thread that stays inside ``serve``, and takes the GIL only to return a job or to stop.
"""

from libc.errno cimport EINTR, EIO, errno
from libc.stdint cimport uint64_t
from posix.time cimport CLOCK_MONOTONIC, clock_gettime, timespec
from posix.types cimport off_t
from posix.unistd cimport close

from persistence.errors import DiskFailed

cdef extern from "<sys/uio.h>" nogil:
    struct iovec:
        void* iov_base
        size_t iov_len
    ssize_t pwritev2(int handle, const iovec* parts, int count, off_t offset, int flags)
    int RWF_DSYNC

cdef extern from "<unistd.h>" nogil:
    int fdatasync(int handle)

cdef extern from "<semaphore.h>" nogil:
    ctypedef struct sem_t:
        pass
    int sem_init(sem_t* semaphore, int is_shared, unsigned value)
    int sem_post(sem_t* semaphore)
    int sem_wait(sem_t* semaphore)
    int sem_destroy(sem_t* semaphore)

cdef extern from "<sys/eventfd.h>" nogil:
    int eventfd(unsigned value, int flags)
    int eventfd_read(int handle, uint64_t* value)
    int eventfd_write(int handle, uint64_t value)
    int EFD_CLOEXEC
    int EFD_NONBLOCK


cdef double seconds_now() noexcept nogil:
    cdef timespec now
    clock_gettime(CLOCK_MONOTONIC, &now)
    return now.tv_sec + now.tv_nsec * 1e-9


def accepts_dsync(int handle) -> bool:
    """Write one byte to a file with RWF_DSYNC, and return whether that has worked."""
    # A Python that was built with an old C library, as conda-forge's is, cannot pass this flag itself.
    cdef char byte = 0
    cdef iovec part = iovec(&byte, 1)
    cdef ssize_t written
    with nogil:
        written = pwritev2(handle, &part, 1, 0, RWF_DSYNC)
    return written == 1


cdef class WriteSlot:
    """One write or one job at a time, made by the thread that calls ``serve``."""

    # The semaphore and the eventfd order all other fields between the two threads: each is written by one of them
    # before it signals, and read by the other after that.
    cdef sem_t _wanted
    cdef int _event
    cdef bint _has_frame
    cdef bint _is_stopping
    cdef bint _is_durable
    cdef bint _has_dsync
    cdef int _handle
    cdef off_t _offset
    cdef iovec[2] _parts
    cdef int _errno
    cdef double _seconds
    cdef object _frame
    """Keeps the buffers of the write under way."""
    cdef object _job
    cdef object _error
    cdef object _disk

    def __cinit__(self, disk):
        self._event = -1
        sem_init(&self._wanted, 0, 0)
        self._event = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK)
        if self._event < 0:
            raise OSError(errno, "eventfd failed")
        self._disk = disk
        self._has_dsync = disk.has_dsync

    def __dealloc__(self):
        sem_destroy(&self._wanted)
        if self._event >= 0:
            close(self._event)

    def fileno(self) -> int:
        """Return the descriptor that is readable when ``take`` has a result."""
        return self._event

    def write(self, frame) -> None:
        """Have a frame written."""
        self._set(frame)
        self._has_frame = True
        sem_post(&self._wanted)

    def write_here(self, frame):
        """Write a frame in this thread, while nothing is under way; return how many seconds the disk took."""
        self._set(frame)
        with nogil:
            self._make()
        return self._outcome()

    cdef int _set(self, frame) except -1:
        cdef bytes header = frame.header, payload = frame.payload
        self._frame = frame
        self._parts[0].iov_base = <char*>header
        self._parts[0].iov_len = len(header)
        self._parts[1].iov_base = <char*>payload
        self._parts[1].iov_len = len(payload)
        self._handle = frame.handle
        self._offset = frame.offset
        self._is_durable = frame.is_durable
        return 0

    def call(self, job) -> None:
        """Submit a job. ``serve`` returns it to the thread, which runs it and then calls ``finish``."""
        self._job = job
        sem_post(&self._wanted)

    def stop(self) -> None:
        """Make ``serve`` return None, after the work submitted before."""
        self._is_stopping = True
        sem_post(&self._wanted)

    def take(self):
        """Return the seconds that the finished write took; None if nothing has finished. Raises the work's error."""
        cdef uint64_t count
        if eventfd_read(self._event, &count) < 0:
            return None
        error, self._error = self._error, None
        if error is not None:
            raise error
        return self._outcome()

    cdef object _outcome(self):
        self._frame = None
        if self._errno:
            call = "pwrite+fdatasync" if self._is_durable else "pwrite"
            raise DiskFailed(call, self._disk.name_of(self._handle), self._errno)
        return self._seconds

    def serve(self):
        """Write frames until there is a job, and return it; None when told to stop."""
        with nogil:
            while True:
                # A signal may end the wait, and then there is nothing to do yet.
                while sem_wait(&self._wanted) < 0:
                    pass
                if not self._has_frame:
                    break
                self._has_frame = False
                self._make()
                eventfd_write(self._event, 1)
        job, self._job = self._job, None
        return job

    def finish(self, error) -> None:
        """Say that the job which ``serve`` returned has ended, and how."""
        self._error = error
        eventfd_write(self._event, 1)

    def close(self) -> None:
        """Close the eventfd. The thread must have ended."""
        close(self._event)
        self._event = -1

    cdef void _make(self) noexcept nogil:
        """Write the whole frame, normally in one system call, and sync it if it has to be durable."""
        cdef int flags = RWF_DSYNC if self._is_durable and self._has_dsync else 0
        cdef int first = 0
        cdef ssize_t written
        cdef double started = seconds_now()
        self._errno = 0
        while first < 2:
            written = pwritev2(self._handle, &self._parts[first], 2 - first, self._offset, flags)
            if written <= 0:
                if written < 0 and errno == EINTR:
                    continue
                self._errno = errno if written < 0 else EIO
                return
            self._offset += written
            while first < 2 and <size_t>written >= self._parts[first].iov_len:
                written -= self._parts[first].iov_len
                first += 1
            if first < 2:
                self._parts[first].iov_base = <char*>self._parts[first].iov_base + written
                self._parts[first].iov_len -= written
        if self._is_durable and not self._has_dsync:
            while fdatasync(self._handle) < 0:
                if errno != EINTR:
                    self._errno = errno
                    return
        self._seconds = seconds_now() - started
