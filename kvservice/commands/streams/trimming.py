"""Parses the options of XADD and XTRIM (id, NOMKSTREAM, MAXLEN, MINID, LIMIT), and trims a stream by them.

Guarantees: the errors of Redis 7.2, in the same order. The same entries are removed as in Redis, also with ``~``.
Reference: redis/src/t_stream.c, streamParseAddOrTrimArgsOrReply and streamTrim.
"""

from __future__ import annotations

from typing import Final

from kvservice.commands.base.arguments import SYNTAX_ERROR, integer
from kvservice.commands.streams.ids import id_of, number_of
from kvservice.errors import RequestError
from kvservice.keyspace.encoding_limits import EncodingLimits
from kvservice.protocol.table import Args
from kvservice.structures import Stream
from kvservice.structures.streams import SEQUENCE_BITS

BOTH_STRATEGIES: Final = "syntax error, MAXLEN and MINID options at the same time are not compatible"
LIMIT_ALONE: Final = "syntax error, LIMIT cannot be used without specifying a trimming strategy"
LIMIT_WITHOUT_TILDE: Final = "syntax error, LIMIT cannot be used without the special ~ option"
NO_STRATEGY: Final = "syntax error, XTRIM must be called with a trimming strategy"

NODES_TRIMMED_MAX: Final = 100
"""With ``~`` and no LIMIT, one command removes at most this many stream nodes."""
TRIMMED_DEFAULT: Final = 10_000
TRIMMED_MAX: Final = 1_000_000


class Options:
    """The options of an XADD or XTRIM."""

    __slots__ = (
        "entry_id",
        "id_at",
        "is_approximate",
        "length_max",
        "limit",
        "lowest_id",
        "makes_stream",
        "names_sequence",
    )

    def __init__(self, args: Args, *, adds: bool) -> None:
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
        self._read(args, adds)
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

    def _read(self, args: Args, adds: bool) -> None:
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
            elif adds:
                self.id_at = at
                self._read_id(args[at])
                return
            else:
                raise RequestError(SYNTAX_ERROR)
            at += 1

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


def not_negative(text: bytes, option: str) -> int:
    """Parse the non-negative number of an option. Raise RequestError."""
    number = integer(text)
    if number < 0:
        raise RequestError(f"The {option} argument must be >= 0.")
    return number


def trimmed(stream: Stream, options: Options, limits: EncodingLimits) -> int:
    """Trim a stream; return the number of entries removed."""
    entries, lowest_id = stream.entries, options.lowest_id
    if options.is_approximate:
        excess = _in_whole_nodes(stream, options, _limit_of(options, limits))
    else:
        excess = entries.below(lowest_id) if lowest_id is not None else len(entries) - (options.length_max or 0)
    if excess <= 0:
        return 0
    stream.drop_first(excess)
    return excess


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
        more = count + len(node.ids)
        stays = more > excess if lowest_id is None else node.last_id >= lowest_id
        if stays or (limit and more > limit):
            break
        count = more
    return count
