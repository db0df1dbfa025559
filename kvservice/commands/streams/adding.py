# cython: nonecheck=True
"""XADD and XTRIM, which share their options for trimming.

Guarantees: the errors of Redis, in the same order, and before anything has changed. The same entries are removed as in
Redis, also with ``~``. Below feature level 3, the options of Redis 8 are unknown words.
Reference: redis/src/t_stream.c, xaddCommand, streamParseAddOrTrimArgsOrReply and streamTrim.
"""

from __future__ import annotations

from typing import Final

import cython

from kvservice.commands.base.arguments import SYNTAX_ERROR, integer, upper
from kvservice.commands.base.collections import closed, found, opened
from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.streams.consumers import noted
from kvservice.commands.streams.ids import id_of, number_of, shown
from kvservice.commands.streams.producers import content_id, record
from kvservice.commands.streams.references import KEEPREF, POLICIES
from kvservice.commands.streams.trimming import entries_to_check, trimmed_one_by_one
from kvservice.errors import RequestError
from kvservice.keyspace.encoding_limits import EncodingLimits
from kvservice.keyspace.events import STREAM
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args
from kvservice.state_machine.behaviour_levels import STREAMS_HAVE_REDIS_8_OPTIONS
from kvservice.state_machine.context import Context
from kvservice.structures import Stream
from kvservice.structures.streams import ID_MAX, SEQUENCE_BITS

NOT_ABOVE: Final = "The ID specified in XADD is equal or smaller than the target stream top item"
NOT_ABOVE_ZERO: Final = "The ID specified in XADD must be greater than 0-0"
EXHAUSTED: Final = "The stream has exhausted the last possible ID, unable to add more items"
BOTH_STRATEGIES: Final = "syntax error, MAXLEN and MINID options at the same time are not compatible"
LIMIT_ALONE: Final = "syntax error, LIMIT cannot be used without specifying a trimming strategy"
LIMIT_WITHOUT_TILDE: Final = "syntax error, LIMIT cannot be used without the special ~ option"
NO_STRATEGY: Final = "syntax error, XTRIM must be called with a trimming strategy"
IDEMPOTENT_WITH_ID: Final = "syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs"

NODES_TRIMMED_MAX: Final = 100
"""With ``~`` and no LIMIT, one command removes at most this many stream nodes."""
TRIMMED_DEFAULT: Final = 10_000
TRIMMED_MAX: Final = 1_000_000

command = CommandGroup("stream")


class Options:
    """The options of an XADD or XTRIM."""

    def __init__(self) -> None:
        self.id_at = 0
        """Position of an XADD's id."""
        self.entry_id: int | None = None
        """That id; None for ``*``."""
        self.names_sequence = True
        """False if that id has the form ``milliseconds-*``."""
        self.makes_stream = True
        self.length_max: int | None = None
        self.lowest_id: int | None = None
        self.is_approximate = False
        self.limit: int | None = None
        """The most entries that ``~`` removes; 0 means no limit."""
        self.policy: bytes | None = None
        """KEEPREF, DELREF or ACKED, if one was given."""
        self.producer: bytes | None = None
        """The producer of IDMP or IDMPAUTO."""
        self.idempotent_id: bytes | None = None
        """None with IDMPAUTO."""
        self.trims = False
        """Whether a trimming strategy was given."""

    def read(self, ctx: Context, args: Args, adds: cython.bint) -> None:
        """Parse the arguments. Raise RequestError."""
        self.id_at = len(args)
        self._read(ctx, args, adds)
        if self.limit and not self.trims:
            raise RequestError(LIMIT_ALONE)
        if not adds and not self.trims:
            raise RequestError(NO_STRATEGY)
        if self.limit is not None and not self.is_approximate:
            raise RequestError(LIMIT_WITHOUT_TILDE)

    def drops_references(self) -> cython.bint:
        """Return whether trimming has to look at the groups for each entry."""
        return self.trims and self.policy is not None and self.policy != KEEPREF

    def _read(self, ctx: Context, args: Args, adds: cython.bint) -> None:
        at: cython.Py_ssize_t = 2
        last: cython.Py_ssize_t = len(args) - 1
        while at <= last:
            word: bytes = upper(args[at])
            if adds and word == b"*":
                self.id_at = at
                return
            if word in (b"MAXLEN", b"MINID") and at < last:
                at = self._read_strategy(args, at)
            elif word == b"LIMIT" and at < last:
                at += 1
                self.limit = _not_negative(args[at], "LIMIT")
            elif adds and word == b"NOMKSTREAM":
                self.makes_stream = False
            elif ctx.level >= STREAMS_HAVE_REDIS_8_OPTIONS and (end := self._read_newer(args, at, adds)):
                at = end
            elif adds:
                self.id_at = at
                self._read_id(args[at])
                return
            else:
                raise RequestError(SYNTAX_ERROR)
            at += 1

    def _read_newer(self, args: Args, at: cython.Py_ssize_t, adds: cython.bint) -> cython.Py_ssize_t:
        """Read an option of Redis 8; return the position of its last argument, or 0 if there is no such option."""
        word: bytes = upper(args[at])
        if word in POLICIES and self.policy is None:
            self.policy = word
            return at
        end = at + (2 if word == b"IDMP" else 1)
        if not adds or word not in (b"IDMP", b"IDMPAUTO") or end >= len(args):
            return 0
        if self.producer is not None:
            raise RequestError("syntax error, IDMP/IDMPAUTO specified multiple times")
        self.producer = args[at + 1]
        if not self.producer:
            raise RequestError(f"syntax error, {word.decode()} requires a non-empty producer ID")
        if word == b"IDMP":
            self.idempotent_id = args[end]
            if not self.idempotent_id:
                raise RequestError("syntax error, IDMP requires a non-empty idempotent ID")
        return end

    def _read_strategy(self, args: Args, at: cython.Py_ssize_t) -> cython.Py_ssize_t:
        """Read ``MAXLEN|MINID [=|~] threshold``; return the position of the threshold."""
        if self.trims:
            raise RequestError(BOTH_STRATEGIES)
        self.trims = True
        threshold_at: cython.Py_ssize_t = at + 1
        if args[threshold_at] in (b"~", b"=") and threshold_at < len(args) - 1:
            self.is_approximate = args[threshold_at] == b"~"
            threshold_at += 1
        if upper(args[at]) == b"MAXLEN":
            self.length_max = _not_negative(args[threshold_at], "MAXLEN")
        else:
            self.lowest_id = id_of(args[threshold_at])
        return threshold_at

    def _read_id(self, text: bytes) -> None:
        if text.endswith(b"-*"):
            self.entry_id, self.names_sequence = number_of(text[:-2]) << SEQUENCE_BITS, False
        else:
            self.entry_id = id_of(text)
        if self.producer is not None:
            raise RequestError(IDEMPOTENT_WITH_ID)


@cython.cfunc
def _not_negative(text: bytes, option: str) -> int:
    """Parse the non-negative number of an option. Raise RequestError."""
    number = integer(text)
    if number < 0:
        raise RequestError(f"The {option} argument must be >= 0.")
    return number


@command(
    "xadd key:0 [NOMKSTREAM@6.2.0] [condition<KEEPREF | DELREF | ACKED>] "
    "[idmp<IDMPAUTO=pid | IDMP=idmp(pid iid)>@8.6.0] [trim(strategy<MAXLEN | MINID@6.2.0> [operator<==equal:token | "
    "~=approximately:token>] threshold [LIMIT=count:integer@6.2.0])] id-selector<*=auto-id:token | id> "
    "data(field value)+", "write denyoom fast", keys="RW update", since="5.0.0",
    complexity="O(N) where N is the number of entries trimmed",
    tips="nondeterministic_output",
)  # fmt: skip
def xadd(ctx: Context, args: Args) -> Reply:
    """Adds an entry to a stream."""
    key = args[1]
    options: Options = Options()
    options.read(ctx, args, adds=True)
    texts = args[options.id_at + 1 :]
    if not texts or len(texts) % 2:
        raise RequestError("wrong number of arguments for 'xadd' command")
    if options.entry_id == 0 and options.names_sequence:
        raise RequestError(NOT_ABOVE_ZERO)
    if not options.makes_stream and found(ctx, key, Stream) is None:
        return None
    stream = opened(ctx, key, Stream)
    if options.drops_references():
        ctx.expect(entries_to_check(stream, options.policy, options.length_max or 0, options.lowest_id))
    idempotent_id = b"" if options.producer is None else options.idempotent_id or content_id(texts)
    if options.producer is not None and (known := _repeated(ctx, stream, options.producer, idempotent_id)) is not None:
        return shown(known)
    entry_id = _next_id(stream.last_id, options, ctx.clock.now_ms)
    cost, limits = stream.cost, ctx.thresholds
    stream.add(entry_id, texts, limits.stream_node_max_entries, limits.stream_node_max_bytes)
    if options.producer is not None:
        record(ctx, stream, options.producer, idempotent_id, entry_id)
    gone = _trimmed(stream, options, limits) if options.trims else 0
    closed(ctx, key, stream, cost)
    if ctx.on_event is not None:
        ctx.on_event(STREAM, b"xadd", key)
        if gone:
            ctx.on_event(STREAM, b"xtrim", key)
    return shown(entry_id)


@cython.cfunc
def _repeated(ctx: Context, stream: Stream, producer: bytes, idempotent_id: bytes) -> int | None:
    """If an XADD is a duplicate, count it and return the id of the entry that it repeats."""
    idempotence = stream.idempotence
    if idempotence is None or (known := idempotence.entry_of(producer, idempotent_id, ctx.clock.now_ms)) is None:
        return None
    idempotence.duplicates += 1
    noted(ctx, stream, stream.cost)
    return known


@cython.cfunc
def _next_id(last_id: int, options: Options, now_ms: int) -> int:
    """Return the id for a new entry. Raise RequestError if the requested id is not greater than the last one."""
    if last_id == ID_MAX:
        raise RequestError(EXHAUSTED)
    entry_id = options.entry_id
    if entry_id is None:
        return max(now_ms << SEQUENCE_BITS, last_id + 1)
    if not options.names_sequence and (last_id + 1) >> SEQUENCE_BITS == entry_id >> SEQUENCE_BITS:
        return max(entry_id, last_id + 1)
    if entry_id <= last_id:
        raise RequestError(NOT_ABOVE)
    return entry_id


@command(
    "xtrim key:0 trim(strategy<MAXLEN | MINID@6.2.0> [operator<==equal:token | ~=approximately:token>] threshold "
    "[LIMIT=count:integer@6.2.0] [condition<KEEPREF | DELREF | ACKED>])", "write", keys="RW delete", since="5.0.0",
    complexity="O(N) where N is the number of entries removed", tips="nondeterministic_output",
)  # fmt: skip
def xtrim(ctx: Context, args: Args) -> Reply:
    """Removes the oldest entries of a stream."""
    key = args[1]
    options: Options = Options()
    options.read(ctx, args, adds=False)
    if found(ctx, key, Stream) is None:
        return 0
    stream = opened(ctx, key, Stream)
    if options.drops_references():
        ctx.expect(entries_to_check(stream, options.policy, options.length_max or 0, options.lowest_id))
    cost = stream.cost
    count = _trimmed(stream, options, ctx.thresholds)
    if count:
        closed(ctx, key, stream, cost, count)
        if ctx.on_event is not None:
            ctx.on_event(STREAM, b"xtrim", key)
    return count


@cython.cfunc
def _trimmed(stream: Stream, options: Options, limits: EncodingLimits) -> int:
    """Trim a stream; return the number of entries removed."""
    entries, lowest_id = stream.entries, options.lowest_id
    if options.drops_references():
        limit = _limit_of(options, limits) if options.is_approximate else 0
        return trimmed_one_by_one(stream, options.policy or KEEPREF, options.length_max or 0, lowest_id, limit)
    if options.is_approximate:
        excess = _in_whole_nodes(stream, options, limits)
    else:
        excess = entries.below(lowest_id) if lowest_id is not None else len(entries) - (options.length_max or 0)
    if excess <= 0:
        return 0
    stream.drop_first(excess)
    return excess


@cython.cfunc
def _limit_of(options: Options, limits: EncodingLimits) -> int:
    """Return the most entries that one command may remove; 0 means no limit."""
    if options.limit is not None:
        return options.limit
    return min(NODES_TRIMMED_MAX * limits.stream_node_max_entries or TRIMMED_DEFAULT, TRIMMED_MAX)


@cython.cfunc
def _in_whole_nodes(stream: Stream, options: Options, limits: EncodingLimits) -> int:
    """Return the number of entries in the stream nodes that can be removed as a whole."""
    lowest_id = options.lowest_id
    excess = len(stream.entries) - (options.length_max or 0)
    count = 0
    if excess <= 0:
        return 0
    for node in stream.entries.nodes():
        more = count + node.count
        stays = more > excess if lowest_id is None else node.last_id >= lowest_id
        if stays or 0 < _limit_of(options, limits) < more:
            break
        count = more
    return count
