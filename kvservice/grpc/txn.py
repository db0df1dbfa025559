"""Builds one internal command from a Txn request: its comparisons and its success and failure commands.

Guarantees: a command that cannot run in a transaction is refused with the name of its field, and nothing runs.
Leaves to the caller: running the command (grpc/kv) with request-id deduplication (grpc/request_ids).
Reference: commands/internal/txn.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from kvservice.commands.internal.txn import (
    ABSENT,
    EQUAL,
    GREATER,
    HELD,
    LESS,
    OTHER,
    OTHER_VERSION,
    PRESENT,
    VERSION,
    Comparison,
    composed,
)
from kvservice.dispatch.admission.rules import limited_keys
from kvservice.errors import RequestError
from kvservice.grpc.commands import check_key, check_value, refusal
from kvservice.grpc.status import InvalidField
from kvservice.protocol.table import Args, CommandSpec, CommandTable
from kvservice.settings.config import Config
from redan.kv.v1 import kv_pb2

PARTS_MAX: Final = 10_000
"""The maximum number of comparisons, and of commands per branch; the same as for a Pipeline batch."""
WORDS: Final = {
    kv_pb2.COMPARE_RESULT_UNSPECIFIED: EQUAL,
    kv_pb2.COMPARE_RESULT_NOT_EQUAL: OTHER,
    kv_pb2.COMPARE_RESULT_GREATER: GREATER,
    kv_pb2.COMPARE_RESULT_LESS: LESS,
}
VERSION_WORDS: Final = {kv_pb2.COMPARE_RESULT_UNSPECIFIED: VERSION, kv_pb2.COMPARE_RESULT_NOT_EQUAL: OTHER_VERSION}
"""Versions are assigned when a key is read, not when it changes, so ordering them would be meaningless."""


def txn(request: kv_pb2.TxnRequest, config: Config, table: CommandTable, level: int) -> Args:
    """Return the command that does what a request asks for. Raise InvalidField."""
    for field, count in (
        ("compare", len(request.compare)),
        ("success", len(request.success)),
        ("failure", len(request.failure)),
    ):
        if count > PARTS_MAX:
            raise InvalidField(field, f"must have at most {PARTS_MAX} elements, got {count}")
    comparisons = [
        _comparison(compare, f"compare[{position}]", config) for position, compare in enumerate(request.compare)
    ]
    specs: list[CommandSpec] = []
    branches = [
        _commands(commands, field, config, table, specs)
        for field, commands in (("success", request.success), ("failure", request.failure))
    ]
    return composed(comparisons, specs, branches[0], branches[1], level)


def _comparison(compare: kv_pb2.Compare, field: str, config: Config) -> Comparison:
    key = check_key(compare.key, f"{field}.key", config)
    match compare.WhichOneof("target"):
        case "exists":
            if compare.result != kv_pb2.COMPARE_RESULT_UNSPECIFIED:
                raise InvalidField(f"{field}.result", "applies only to value and version")
            return Comparison(PRESENT if compare.exists else ABSENT, key)
        case "value":
            if compare.result not in WORDS:
                raise InvalidField(f"{field}.result", f"{compare.result} is not known to this node")
            return Comparison(WORDS[compare.result], key, check_value(compare.value, f"{field}.value", config))
        case "lock_token":
            if compare.result != kv_pb2.COMPARE_RESULT_UNSPECIFIED:
                raise InvalidField(f"{field}.result", "applies only to value and version")
            return Comparison(HELD, key, b"%d" % compare.lock_token)
        case "version":
            if compare.result not in VERSION_WORDS:
                raise InvalidField(f"{field}.result", "must be equal or not equal when versions are compared")
            return Comparison(VERSION_WORDS[compare.result], key, b"%d" % compare.version)
    raise InvalidField(f"{field}.target", "one of exists, value, version and lock_token is required")


def _commands(
    commands: Sequence[kv_pb2.Command], field: str, config: Config, table: CommandTable, specs: list[CommandSpec]
) -> list[Args]:
    """Validate and return the commands of one branch, and append their specs to ``specs``."""
    found: list[Args] = []
    for position, command in enumerate(commands):
        args = command.args[:]
        if command.request_id:
            raise InvalidField(
                f"{field}[{position}].request_id", "must be empty: set it once, on the enclosing request"
            )
        error = refusal(args, config, table)
        try:
            spec = None if error is not None else table.spec_for(args)
        except RequestError as unknown:
            spec, error = None, unknown
        if spec is None or not spec.is_data or "no_multi" in spec.flags:
            text = error.text if error is not None else f"'{args[0].decode('utf-8', 'replace')}' is about one node"
            raise InvalidField(f"{field}[{position}].args", text)
        for key in limited_keys(table, spec, args):
            check_key(key, f"{field}[{position}].args", config)
        specs.append(spec)
        found.append(args)
    return found
