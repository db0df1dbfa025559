"""Why a command that a script calls may not run, and why a script is undone.

Guarantees: a script runs no command that its caller, or its own flags, would not allow. Its commands have the same size
limits as those of a client.
Leaves to the caller: lack of memory, and the bounds of a batch (dispatch/scripts/commands).
Reference: Redis ``script.c``, scriptCall.
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.base.lookup import raw_of
from kvservice.commands.scripting.scripts import Work
from kvservice.dispatch.admission.rules import too_new
from kvservice.dispatch.scripts.ports import Host
from kvservice.errors import CrossSlot, NotWithShards, RedanError, RequestError
from kvservice.keyspace.slots import NO_SLOT
from kvservice.protocol.session import Session
from kvservice.protocol.table import Args, CommandSpec
from kvservice.settings.size_limits import SMALL_VALUE_BYTES
from kvservice.state_machine.draft import Draft, bytes_in
from kvservice.state_machine.slot_check import OF_ALL_KEYS, slot_of_command

UNKNOWN: Final = RequestError("Unknown Redis command called from script")
WRONG_COUNT: Final = RequestError("Wrong number of args calling Redis command from script")
KEEPS_TOO_MUCH: Final = (
    "the node has too little memory to keep the old values of the keys that the script changes; none of it was applied"
)
NOT_ALLOWED: Final = RequestError("This Redis command is not allowed from script")
READ_ONLY: Final = RequestError("Write commands are not allowed from read-only scripts.")
OTHER_SLOT: Final = (
    "Script attempted to access keys that do not hash to the same slot; with shards, give them one hash tag"
)
NO_KEYS_DECLARED: Final = "Script attempted to access a key without declaring any; with shards, pass one in KEYS"


class TooMuchWritten(RequestError):  # noqa: N818 - named like the other errors
    """The writes of a script do not fit into an entry of the log."""

    grpc_status = "RESOURCE_EXHAUSTED"
    reason = "SCRIPT_WRITES_TOO_MUCH"
    default_text = "the script writes more than script-write-bytes-max allows; none of it was applied"


class NoRoom(Exception):  # noqa: N818 - not an error yet
    """A command does not fit into its batch. It gets ``refusal`` only if it does not fit into an empty one either."""

    def __init__(self, refusal: RedanError) -> None:
        self.refusal = refusal


class TooMuchAnswered(RequestError):  # noqa: N818 - named like the other errors
    """The reply of a script or of a transaction that writes is more than the node can hold, send or keep."""

    grpc_status = "RESOURCE_EXHAUSTED"
    reason = "SCRIPT_REPLY_TOO_LARGE"
    default_text = "the reply is larger than script_memory_max and output_buffer_bytes_max; nothing was done"

    @classmethod
    def beyond(cls, limit_bytes: int, origin: str) -> TooMuchAnswered:
        """Return the error for another limit."""
        return cls(f"the reply is larger than {limit_bytes} bytes, {origin}; nothing was done")


class Refusals:
    """The checks of one node's scripts."""

    def __init__(self, draft: Draft, host: Host) -> None:
        self._draft = draft
        self._host = host

    @property
    def short_bytes(self) -> int:
        """A command up to this length has no key or value that is too long."""
        return min(self._host.config.key_bytes_max, SMALL_VALUE_BYTES)

    def of(self, spec: CommandSpec, args: Args, session: Session, work: Work, slot: int | None) -> RedanError | None:
        """Return why a script may not run a known command, or None. Raise NoRoom. ``slot``: its own, with shards."""
        if not spec.arity_min <= len(args) <= spec.arity_max:
            return WRONG_COUNT
        if "noscript" in spec.flags:
            return NOT_ALLOWED
        if spec.level > self._draft.level:
            return too_new(spec)
        if spec.is_write and work.read_only:
            return READ_ONLY
        if session.forbids is not None and (forbidden := session.forbids(spec, args, in_script=True)) is not None:
            return RequestError(f"ACL failure in script: {forbidden.text}")
        if slot is not None and (outside := _refusal_of_slot(spec, args, slot)) is not None:
            return outside
        if spec.blocking is not None and spec.blocking.waits is not None and spec.blocking.waits(args):
            name = args[0].decode("utf-8", "surrogateescape")
            return RequestError(f"{name} command is not allowed with BLOCK option from scripts")
        return self._refusal_of_size(spec, args) if spec.is_data else None

    def _refusal_of_size(self, spec: CommandSpec, args: Args) -> RedanError | None:
        config = self._host.config
        db = self._draft.context.db
        try:
            if bytes_in(args) > self.short_bytes:
                if (longest := max(map(len, spec.keys_of(args)), default=0)) > config.key_bytes_max:
                    return RequestError(f"key is {longest} bytes long, allowed are 0..{config.key_bytes_max}")
                # A low limit applies only to what clients send.
                allowed = max(config.value_bytes_max, SMALL_VALUE_BYTES)
                if spec.is_write and (longest := max(map(len, args))) > allowed:
                    text = f"the script writes a value of {longest} bytes, and the limit is {allowed} (value-bytes-max)"
                    raise NoRoom(TooMuchWritten(f"{text}; none of it was applied"))
            if spec.check_growth is not None:
                spec.check_growth(args, lambda key: len(raw_of(db.get(key))), self._host.string_bytes_max)
        except RequestError as refused:
            return refused
        return None


def _refusal_of_slot(spec: CommandSpec, args: Args, slot: int) -> RedanError | None:
    """Return why a command is outside the script's slot. Never MOVED: the client would run the script again."""
    if spec.name in OF_ALL_KEYS:
        return NotWithShards(f"with shards, {spec.name.upper()} would reach only one of them; send it by itself")
    try:
        if slot_of_command(spec, args) in (NO_SLOT, slot):
            return None
    except CrossSlot:
        pass
    except NotWithShards as error:
        return error
    return NotWithShards(NO_KEYS_DECLARED if slot == NO_SLOT else OTHER_SLOT)
