"""Runs inside a node (``sys.remote_exec``), and writes how many bytes it has allocated to ``DATA_DIR.allocated``.

That is what the C library and Python's allocator for small objects have handed out, without the free memory that they
keep. INFO has no such figure: ``allocator_allocated`` adds up what the node knows of, which a leak is no part of.
"""

import ctypes
import re
import sys
from pathlib import Path


class MallocInfo(ctypes.Structure):
    """The result of mallinfo2(3)."""

    _fields_ = [
        (name, ctypes.c_size_t)
        for name in (
            "arena", "ordblks", "smblks", "hblks", "hblkhd", "usmblks", "fsmblks", "uordblks", "fordblks", "keepcost",
        )
    ]  # fmt: skip


def write_allocated_bytes(path: Path) -> None:
    """Write the sum of both allocators."""
    library = ctypes.PyDLL(None)
    library.mallinfo2.restype, library.fopen.restype = MallocInfo, ctypes.c_void_p
    report = path.with_suffix(".report")
    file = ctypes.c_void_p(library.fopen(bytes(report), b"w"))
    # sys._debugmallocstats would write the same report into the node's log.
    library["_PyObject_DebugMallocStats"](file)
    library.fclose(file)
    (small_bytes,) = re.findall(r"bytes in allocated blocks += +([\d,]+)", report.read_text())
    heap = library.mallinfo2()
    report.write_text(str(int(small_bytes.replace(",", "")) + heap.uordblks + heap.hblkhd))
    report.replace(path)


write_allocated_bytes(Path(sys.argv[sys.argv.index("--data-dir") + 1]).with_suffix(".allocated"))
