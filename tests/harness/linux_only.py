"""The standard library attributes that exist only on Linux, and a way to run a node without them."""

from __future__ import annotations

from pathlib import Path
from typing import Final

LINUX_ONLY: Final = {
    # `select` must come first: importing `socket` also imports `selectors`, which picks epoll if it still exists.
    "select": r"epoll|EPOLL.*",
    "os": r"eventfd.*|EFD_.*|fdatasync|posix_f.*|POSIX_FADV_.*|RWF_.*|pipe2|sched_[gs]et.*|pidfd_open|memfd_create"
    r"|timerfd.*|O_DIRECT|O_TMPFILE|O_NOATIME|O_PATH|splice|copy_file_range|[a-z]+xattr",
    "time": r"CLOCK_BOOTTIME|CLOCK_TAI|pthread_getcpuclockid",
    "socket": r"TCP_(?!NODELAY).*|SO_PEERCRED|MSG_MORE|SOCK_(CLOEXEC|NONBLOCK)",
    "resource": r"RUSAGE_THREAD|prlimit",
    "signal": r"sigwaitinfo|sigtimedwait|pidfd_send_signal|SIGRTM..",
}
"""For each standard library module, a regular expression that matches its Linux-only attributes.

Of the TCP options, only TCP_NODELAY exists everywhere. A Python that was built with an old C library lacks some of the
others, even on Linux.
"""

_SITE_CUSTOMIZE: Final = f"""
import ctypes, errno, importlib, os, re, struct, sys

for name, pattern in {LINUX_ONLY!r}.items():
    module = importlib.import_module(name)
    for attribute in list(filter(re.compile(pattern).fullmatch, vars(module))):
        delattr(module, attribute)

os.process_cpu_count = os.cpu_count  # As the module defines it where there is no sched_getaffinity.

statm = os.open("/proc/self/statm", os.O_RDONLY)

@ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_void_p)
def proc_pid_rusage(_pid, _version, usage):
    # As on macOS: a struct rusage_info_v0, in which only ri_phys_footprint is set.
    size = int(os.pread(statm, 100, 0).split()[1]) * os.sysconf("SC_PAGE_SIZE")
    ctypes.memmove(usage, struct.pack("72xQ16x", size), 96)
    return 0

ctypes.CDLL.proc_pid_rusage = proc_pid_rusage

def hide_files(event, arguments):
    if event in ("open", "os.listdir", "os.scandir") and str(arguments[0]).startswith(("/proc", "/sys")):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), arguments[0])

sys.addaudithook(hide_files)
"""


def environment_without_linux(folder: Path) -> dict[str, str]:
    """Return environment variables that hide LINUX_ONLY, /proc, /sys and the compiled modules from Python."""
    folder.mkdir()
    (folder / "sitecustomize.py").write_text(_SITE_CUSTOMIZE)
    return {"PYTHONPATH": str(folder), "REDAN_COMPILED": "no"}
