"""Runs inside a node, and counts the calls and bytecodes of each Python function.

It imports nothing of this checkout, because the node may be that of another.
"""

from __future__ import annotations

import json
import sys
from pathlib import Path
from types import FrameType
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from _typeshed import TraceFunction

calls: list[list[Any]] = []
"""Depth, function and bytecodes, in the order of the calls."""


def _on_call(frame: FrameType, _event: str, _argument: object) -> TraceFunction | None:
    code, depth, caller = frame.f_code, 0, frame.f_back
    if code.co_filename == __file__ or code.co_name == "<module>":
        return None
    while caller:
        depth, caller = depth + 1, caller.f_back
    call: list[Any] = [depth, f"{code.co_filename.rpartition('/')[2].removesuffix('.py')}:{code.co_qualname}", 0]
    calls.append(call)

    def on_opcode(_frame: FrameType, event: str, _argument: object) -> TraceFunction:
        call[2] += event == "opcode"
        return on_opcode

    frame.f_trace_opcodes, frame.f_trace_lines = True, False
    return on_opcode


def start() -> None:
    """Begin to count in this thread."""
    calls.clear()
    sys.settrace(_on_call)


def stop(path: str) -> None:
    """Stop counting, and write the calls as JSON."""
    sys.settrace(None)
    Path(path).write_text(json.dumps(calls))
