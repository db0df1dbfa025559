"""Explains why numpy cannot be loaded on an old x86-64 processor, where it would end the process without a message."""

from contextlib import suppress
from pathlib import Path
from typing import Final

CPU_INFO: Final = Path("/proc/cpuinfo")
X86_64_V2: Final = frozenset({"cx16", "lahf_lm", "popcnt", "pni", "ssse3", "sse4_1", "sse4_2"})
"""The flags that this level adds, as Linux names them."""
TOO_OLD: Final = (
    "Redan needs a processor with x86-64-v2, and this one lacks {}; give a virtual machine a newer type of processor, "
    "such as `host`"
)


def processor_problem() -> str:
    """Return why numpy does not run on this processor; empty if it does."""
    missing = _missing_flags()
    return TOO_OLD.format(", ".join(sorted(missing))) if missing else ""


def _missing_flags() -> frozenset[str]:
    with suppress(OSError), CPU_INFO.open() as lines:
        for line in lines:
            name, _, flags = line.partition(":")
            # Only x86 has this line. Every system of that kind has the flag lm if it runs 64-bit code.
            if name.strip() == "flags" and "lm" in flags.split():
                return X86_64_V2 - set(flags.split())
    return frozenset()
