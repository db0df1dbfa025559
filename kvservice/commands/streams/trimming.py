"""Parses the options of XADD and XTRIM, and trims a stream by them.

Guarantees: the errors of Redis, in the same order. The same entries are removed as in Redis, also with ``~``. Below
feature level 3, the options of Redis 8 are unknown words.
Reference: redis/src/t_stream.c, streamParseAddOrTrimArgsOrReply and streamTrim.
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.base.arguments import SYNTAX_ERROR, integer
from kvservice.commands.streams.ids import id_of, number_of
from kvservice.commands.streams.references import ACKED, KEEPREF, POLICIES, acknowledged, cleared, read_by_all
from kvservice.errors import RequestError
from kvservice.keyspace.encoding_limits import EncodingLimits
from kvservice.keyspace.pausing import paced
from kvservice.protocol.table import Args
from kvservice.state_machine.behaviour_levels import STREAMS_HAVE_REDIS_8_OPTIONS
from kvservice.structures import Stream
from kvservice.structures.streams import ID_MAX, SEQUENCE_BITS

BOTH_STRATEGIES: Final = "syntax error, MAXLEN and MINID options at the same time are not compatible"
LIMIT_ALONE: Final = "syntax error, LIMIT cannot be used without specifying a trimming strategy"
LIMIT_WITHOUT_TILDE: Final = "syntax error, LIMIT cannot be used without the special ~ option"
NO_STRATEGY: Final = "syntax error, XTRIM must be called with a trimming strategy"
IDEMPOTENT_WITH_ID: Final = "syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs"

NODES_TRIMMED_MAX: Final = 100
"""With ``~`` and no LIMIT, one command removes at most this many stream nodes."""
TRIMMED_DEFAULT: Final = 10_000
TRIMMED_MAX: Final = 1_000_000


class Options:
    """The options of an XADD or XTRIM."""

    __slots__ = (
        "entry_id",
        "id_at",
        "idempotent_id",
        "is_approximate",
        "length_max",
        "limit",
        "lowest_id",
        "makes_stream",
        "names_sequence",
        "policy",
        "producer",
    )

    def __init__(self, args: Args, level: int, *, adds: bool) -> None:
        self.id_at = len(args)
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
        self._read(args, level, adds)
        self._check(adds)

    def _check(self, adds: bool) -> None:
        """Raise RequestError for options that do not go together."""
        if self.limit and not self.trims:
            raise RequestError(LIMIT_ALONE)
        if not adds and not self.trims:
            raise RequestError(NO_STRATEGY)
        if self.limit is not None and not self.is_approximate:
            raise RequestError(LIMIT_WITHOUT_TILDE)

    @property
    def trims(self) -> bool:
        """Whether a trimming strategy was given."""
        return self.length_max is not None or self.lowest_id is not None

    @property
    def drops_references(self) -> bool:
        """Whether trimming has to look at the groups for each entry."""
        return self.trims and self.policy not in (None, KEEPREF)

    def _read(self, args: Args, level: int, adds: bool) -> None:
        at, last = 2, len(args) - 1
        while at <= last:
            word = args[at].upper()
            if adds and word == b"*":
                self.id_at = at
                return
            if word in (b"MAXLEN", b"MINID") and at < last:
                at = self._read_strategy(args, at)
            elif word == b"LIMIT" and at < last:
                at += 1
                self.limit = not_negative(args[at], "LIMIT")
            elif adds and word == b"NOMKSTREAM":
                self.makes_stream = False
            elif level >= STREAMS_HAVE_REDIS_8_OPTIONS and (end := self._read_newer(args, at, adds)):
                at = end
            elif adds:
                self.id_at = at
                self._read_id(args[at])
                return
            else:
                raise RequestError(SYNTAX_ERROR)
            at += 1

    def _read_newer(self, args: Args, at: int, adds: bool) -> int:
        """Read an option of Redis 8; return the position of its last argument, or 0 if there is no such option."""
        word = args[at].upper()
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

    def _read_strategy(self, args: Args, at: int) -> int:
        """Read ``MAXLEN|MINID [=|~] threshold``; return the position of the threshold."""
        if self.trims:
            raise RequestError(BOTH_STRATEGIES)
        threshold_at = at + 1
        if args[threshold_at] in (b"~", b"=") and threshold_at < len(args) - 1:
            self.is_approximate = args[threshold_at] == b"~"
            threshold_at += 1
        if args[at].upper() == b"MAXLEN":
            self.length_max = not_negative(args[threshold_at], "MAXLEN")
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


def not_negative(text: bytes, option: str) -> int:
    """Parse the non-negative number of an option. Raise RequestError."""
    number = integer(text)
    if number < 0:
        raise RequestError(f"The {option} argument must be >= 0.")
    return number


def trimmed(stream: Stream, options: Options, limits: EncodingLimits) -> int:
    """Trim a stream; return the number of entries removed."""
    entries, lowest_id = stream.entries, options.lowest_id
    if options.drops_references:
        return _trimmed_one_by_one(stream, options, _limit_of(options, limits) if options.is_approximate else 0)
    if options.is_approximate:
        excess = _in_whole_nodes(stream, options, _limit_of(options, limits))
    else:
        excess = entries.below(lowest_id) if lowest_id is not None else len(entries) - (options.length_max or 0)
    if excess <= 0:
        return 0
    stream.drop_first(excess)
    return excess


def entries_to_check(stream: Stream, options: Options) -> int:
    """Estimate how many entries a trim with DELREF or ACKED looks at."""
    entries, lowest_id = stream.entries, options.lowest_id
    excess = entries.below(lowest_id) if lowest_id is not None else len(entries) + 1 - (options.length_max or 0)
    if excess <= 0 or options.policy != ACKED:
        return excess
    pending = sum([len(group.pending) for group in stream.groups.shared.values()])
    return min(excess + pending, entries.below(read_by_all(stream) + 1))


def _trimmed_one_by_one(stream: Stream, options: Options, limit: int) -> int:
    """Trim with DELREF or ACKED. As in Redis, ``~`` then only limits the work, and does not keep nodes whole."""
    entries, policy, length_max = stream.entries, options.policy or KEEPREF, options.length_max or 0
    highest_id = ID_MAX if options.lowest_id is None else options.lowest_id - 1
    if policy == ACKED:
        highest_id = min(highest_id, read_by_all(stream))
    count = 0
    for ids in paced(entries.ids_by_node()):
        if ids[0] > highest_id or (limit and count + len(ids) > limit):
            break
        # Redis goes no further than the first node that is not wholly in excess, even if ACKED keeps its entries.
        is_last = len(entries) - len(ids) < length_max
        for entry_id in acknowledged(stream, ids) if policy == ACKED else ids:
            if entry_id > highest_id or len(entries) <= length_max:
                return count
            if policy == ACKED or cleared(stream, entry_id, policy):
                count += stream.drop(entry_id)
        if is_last:
            break
    return count


def _limit_of(options: Options, limits: EncodingLimits) -> int:
    """Return the most entries that one command may remove; 0 means no limit."""
    if options.limit is not None:
        return options.limit
    return min(NODES_TRIMMED_MAX * limits.stream_node_max_entries or TRIMMED_DEFAULT, TRIMMED_MAX)


def _in_whole_nodes(stream: Stream, options: Options, limit: int) -> int:
    """Return the number of entries in the stream nodes that can be removed as a whole."""
    lowest_id = options.lowest_id
    excess = len(stream.entries) - (options.length_max or 0)
    count = 0
    for node in stream.entries.nodes():
        more = count + node.count
        stays = more > excess if lowest_id is None else node.last_id >= lowest_id
        if stays or (limit and more > limit):
            break
        count = more
    return count
