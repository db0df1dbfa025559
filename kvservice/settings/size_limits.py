"""Derives the size limits that were not set from those that were, and from the node's memory budget.

A value has to pass through the client buffers and through a gRPC message, and exists in several copies on its way to
the log. So that one setting is enough, ``value_bytes_max`` shrinks to fit whatever was set around it, and the limits
around it grow to fit a ``value_bytes_max`` that was set.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

MIB: Final = 1024 * 1024
VALUE_BYTES: Final = 64 * MIB
SMALL_VALUE_BYTES: Final = 16 * MIB
"""Even the smallest node takes a value of this size."""
OUTPUT_BUFFER_BYTES: Final = 256 * MIB
GRPC_MESSAGE_BYTES: Final = 64 * MIB
COMMAND_OVERHEAD_BYTES: Final = MIB
"""Room for the key and the options beside the longest value."""
BUDGET_PER_VALUE: Final = 16
"""A write exists in up to eight copies, which have to fit into the half of the budget that the queues leave free."""
STEP_BYTES: Final = 8 * MIB
DERIVED_SETTINGS: Final = frozenset(
    {"value_bytes_max", "script_write_bytes_max", "output_buffer_bytes_max", "grpc_max_message_bytes"}
)


def script_bytes_for(value_bytes: int) -> int:
    """Return how much a script may write to store this much in values of 1 KB, with their commands and keys."""
    return value_bytes + value_bytes // 2


def derived_limits(given: Mapping[str, int], budget_bytes: int | None) -> dict[str, int]:
    """Return the values of the DERIVED_SETTINGS that are not among the ``given`` ones."""
    affordable_bytes = VALUE_BYTES
    if budget_bytes is not None:
        share_bytes = budget_bytes // BUDGET_PER_VALUE // STEP_BYTES * STEP_BYTES
        affordable_bytes = min(VALUE_BYTES, max(SMALL_VALUE_BYTES, share_bytes))
    value_bytes = affordable_bytes
    for buffer in given.keys() & {"query_buffer_bytes_max", "output_buffer_bytes_max"}:
        value_bytes = min(value_bytes, given[buffer], max(SMALL_VALUE_BYTES, given[buffer] // 2))
    value_bytes = given.get("value_bytes_max", value_bytes)
    limits = {
        "value_bytes_max": value_bytes,
        "script_write_bytes_max": script_bytes_for(max(value_bytes, affordable_bytes)),
        "output_buffer_bytes_max": max(OUTPUT_BUFFER_BYTES, value_bytes + COMMAND_OVERHEAD_BYTES),
        "grpc_max_message_bytes": max(GRPC_MESSAGE_BYTES, value_bytes + COMMAND_OVERHEAD_BYTES),
    }
    return {setting: size_bytes for setting, size_bytes in limits.items() if setting not in given}
