"""SORT and SORT_RO: sort the elements of a list, set or sorted set, optionally by values of other keys.

A pattern such as ``weight_*`` or ``user_*->age`` names a key, or a field of a hash, for each element. ``BY`` sorts by
those values, and ``GET`` returns them.

Guarantees: the order is the same on every node, also among elements of equal weight.
Departs from Redis: with a BY pattern without a star, the members of a set come in insertion order.
ALPHA compares bytes, as Redis does in the C locale.
Reference: the Redis command pages of SORT and SORT_RO; redis/src/sort.c.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, islice, repeat
from operator import contains, itemgetter
from typing import Any, Final, cast

from kvservice.commands.base.arguments import SYNTAX_ERROR, integer
from kvservice.commands.base.collections import dropped
from kvservice.commands.base.declare import CommandGroup
from kvservice.commands.base.list_encodings import settle
from kvservice.commands.base.sliced_reads import LONG_FROM, free, is_long_part, later, part_of, spans, texts_of
from kvservice.commands.generic.sort_weights import weights_of
from kvservice.errors import NotWithShards, RequestError, WrongType
from kvservice.keyspace.events import LIST
from kvservice.keyspace.live_fields import live_fields
from kvservice.keyspace.pausing import paced
from kvservice.keyspace.sliced_sort import Merger
from kvservice.keyspace.values import STRING_TYPES, Value, text_of
from kvservice.protocol.reply import Reply
from kvservice.protocol.table import Args, KeysAnywhere, SizeOf
from kvservice.state_machine.behaviour_levels import SORT_LIMITS_REPEATS, SORT_STORES_LIMITED_BYTES
from kvservice.state_machine.context import Context
from kvservice.state_machine.released_keys import ReleasedStore
from kvservice.structures import ExpiringHash, Hash, List, Set, SortedSet

Sortable = List | Set | SortedSet

INTSET: Final = 0
"""The encoding of a set of integers, which Redis keeps in order."""
STORED_BYTES_MAX: Final = 256 * 1024 * 1024
"""With GET, each of many elements can find the same large value, so the result is not bounded by the data."""
FEW_STORED_BYTES_MAX, EACH_STORED_BYTES_MAX = 64 * 1024 * 1024, 4096
"""From level 8 on, a short result has a lower limit. The leader assumes it if it cannot look at every element."""
REPEATED_BYTES_MAX: Final = 256 * 1024 * 1024
"""Every node hashes the reply of SORT, also in a replay. One that repeats a long value could take hours."""
FURTHER_RESULTS_MAX: Final = 4_000_000
"""What the patterns beyond the first few may add to the reply of SORT_RO, for which the leader makes no estimate."""
LOOKUPS_MAX: Final = 5000
"""How many keys the estimate of a SORT with GET looks at. Admission cannot pause."""
FEW_PATTERNS: Final = 16
REPLY_BYTES_MIN: Final = 8 * 1024 * 1024
"""A smaller reply needs no room below ``maxmemory``, because it is gone before the next command."""
RESULT_BYTES: Final = 32
"""What each element of the result takes in the lists that it passes through."""
SORTED_BYTES: Final = 128
"""What an element takes beyond its length while it is sorted. In a list, it takes only a few bytes."""
MANY_ELEMENTS: Final = 1_000_000
"""Sorting fewer needs no room below ``maxmemory``."""
WORDS: Final = {b"ASC": 0, b"DESC": 0, b"ALPHA": 0, b"LIMIT": 2, b"BY": 1, b"GET": 1, b"STORE": 1}
"""Options, and how many arguments each of them takes."""
_OF_SORTED: Final = "O(N+M*log(M)) where N is the number of elements to sort and M the number of elements returned"
_PATTERN_KEYS: Final = KeysAnywhere("RO access", "BY and GET look at keys whose names are made from the elements.")
_STORE_KEY: Final = KeysAnywhere("OW update", "STORE and its key may come anywhere among the options.")

command = CommandGroup("generic")


class Pattern:
    """A BY or GET pattern. Each element replaces its star in turn."""

    __slots__ = ("after", "before", "field", "is_element", "is_fixed")

    def __init__(self, text: bytes) -> None:
        shown = text.partition(b"\x00")[0]  # Redis looks no further for a star and an arrow.
        star = shown.find(b"*")
        arrow = shown.find(b"->", star + 1)
        self.is_element = shown == b"#"
        self.is_fixed = star < 0
        if arrow < 0 or arrow + 2 == len(shown):
            arrow = len(text)
        self.before, self.after = text[:star], text[star + 1 : arrow]
        self.field = text[arrow + 2 :]

    def found(self, ctx: Context, texts: list[bytes]) -> list[bytes | None]:
        """Return the value that the pattern selects for each element, or None."""
        if self.is_element:
            return cast("list[bytes | None]", texts)
        if self.is_fixed:
            return [None] * len(texts)
        before, after, field, find = self.before, self.after, self.field, ctx.db.get
        # Equal elements share one lookup and one copy of the value.
        values = {text: find(before + text + after) for text in texts}
        missing = [text for text in texts if values[text] is None]
        for text in missing:
            ctx.missed(before + text + after)
        ctx.hits += len(texts) - len(missing)
        if field:
            found = {text: _field_of(ctx, value, field) for text, value in values.items()}
        else:
            found = {text: text_of(value) if type(value) in STRING_TYPES else None for text, value in values.items()}  # type: ignore[arg-type]
        return [*map(found.get, texts)]


def _field_of(ctx: Context, value: Value | None, field: bytes) -> bytes | None:
    if type(value) is ExpiringHash:
        value = live_fields(value, ctx.clock)
    elif type(value) is not Hash:
        return None
    return value.get(field)


def options_in(args: Args, may_store: bool) -> Iterator[tuple[bytes, Sequence[bytes]]]:
    """Yield each option of a SORT in upper case, with its arguments. Raise RequestError at the first invalid one."""
    at = 2
    while at < len(args):
        word = args[at].upper()
        width = WORDS.get(word)
        if width is None or at + width >= len(args) or (word == b"STORE" and not may_store):
            raise RequestError(SYNTAX_ERROR)
        yield word, args[at + 1 : at + 1 + width]
        at += 1 + width


class SortOptions:
    """The parsed options of a SORT."""

    __slots__ = ("by", "count", "descending", "first", "gets", "is_alpha", "is_sorted", "target")

    def __init__(self, args: Args, may_store: bool) -> None:
        self.descending = self.is_alpha = False
        self.first, self.count = 0, -1
        self.by: Pattern | None = None
        self.is_sorted = True
        """False if any BY had no star: a later one with a star changes nothing, as in Redis."""
        self.gets: list[bytes] = []
        self.target: bytes | None = None
        for word, arguments in options_in(args, may_store):
            self._take(word, arguments)

    def _take(self, word: bytes, arguments: Sequence[bytes]) -> None:
        if word == b"LIMIT":
            self.first, self.count = map(integer, arguments)
        elif word == b"BY":
            self.by = Pattern(arguments[0])
            self.is_sorted = self.is_sorted and not self.by.is_fixed
        elif word == b"GET":
            self.gets += arguments
        elif word == b"STORE":
            [self.target] = arguments
        elif word == b"ALPHA":
            self.is_alpha = True
        else:
            self.descending = word == b"DESC"

    def part_of(self, length: int) -> tuple[int, int]:
        """Return the first position and the count that LIMIT selects among ``length`` elements."""
        first = min(max(self.first, 0), length)
        return first, min(length - first, length if self.count < 0 else self.count)


def sorted_texts(ctx: Context, value: Sortable, options: SortOptions) -> list[bytes]:
    """Return the selected elements in sorted order. Raise RequestError."""
    first, count = options.part_of(len(value))
    if not options.is_sorted:
        if type(value) is Set:
            return _members(value, options)[first : first + count]
        return _in_stored_order(cast("List | SortedSet", value), first, count, options.descending)
    texts = _texts_of(value)
    if options.by is not None and options.is_alpha:
        # An element whose BY key is missing sorts first.
        compared = _up_to_zero if options.target is None else bytes
        found = options.by.found(ctx, texts)
        keys = [*zip([text is not None for text in found], _each_once(compared, found), strict=True)]
        places = sorted(range(len(texts)), key=keys.__getitem__, reverse=options.descending)
        return [texts[at] for at in places[first : first + count]]
    if options.is_alpha:
        is_cut = options.target is None and any(map(contains, texts, repeat(0)))
        texts.sort(key=_up_to_zero if is_cut else None, reverse=options.descending)
        return texts[first : first + count]
    weights = weights_of(texts if options.by is None else [text or b"0" for text in options.by.found(ctx, texts)])
    # Two stable sorts are several times faster than one sort of pairs. The element breaks ties of weight.
    places = list(range(len(texts)))
    if len(set(weights)) < len(weights):
        places.sort(key=texts.__getitem__, reverse=options.descending)
    places.sort(key=weights.__getitem__, reverse=options.descending)
    return [texts[at] for at in places[first : first + count]]


def _up_to_zero(text: bytes) -> bytes:
    """Return the part that ALPHA compares. Redis compares past a zero byte only with STORE."""
    return text.partition(b"\0")[0]


def _each_once(compared: Callable[[bytes], bytes], texts: Sequence[bytes | None]) -> list[bytes]:
    """Return the compared part of each text. Many elements may have found one long value, which is copied once."""
    parts = {text: compared(text or b"") for text in dict.fromkeys(texts)}
    return [*map(parts.__getitem__, texts)]


def _is_long(value: Sortable, options: SortOptions) -> bool:
    """Return whether to use a long reply. A sort that reads other keys cannot: those keys are not copied."""
    if (
        options.gets
        or (options.is_sorted and options.by is not None)
        or (type(value) is Set and value.encoding == INTSET)
    ):
        return False
    return len(value) >= LONG_FROM if options.is_sorted else is_long_part(options.part_of(len(value))[1], len(value))


def _sorted_later(ctx: Context, value: Sortable, options: SortOptions) -> Reply:
    """Return the result of ``sorted_texts`` as a long reply."""
    merger = Merger()
    reply = later(list, value, lambda copy: _sorted_in_pieces(ctx, copy, options, merger))
    reply.copies.append(merger)
    return reply


def _sorted_in_pieces(ctx: Context, copy: Sortable, options: SortOptions, merger: Merger) -> Iterator[list[bytes]]:
    """Yield the result of ``sorted_texts`` in pieces. This consumes a list."""
    first, count = options.part_of(len(copy))
    if not options.is_sorted and not (type(copy) is Set and options.target is not None):
        return _in_pieces(copy, first, count, options.descending)
    pieces = _in_pieces(copy, 0, len(copy), descending=False)
    if not options.is_sorted or (options.is_alpha and options.by is None):
        ordered = merger.in_order(pieces, _up_to_zero if options.target is None else None, options.descending)
    else:
        weighed = (_weighed(ctx, texts, options) for texts in pieces)
        merged = merger.in_order(weighed, itemgetter(0, 1) if options.is_alpha else None, options.descending)
        ordered = ([each[-1] for each in some] for some in merged)
    # With a count of 0 an element that is no number is still an error, so one element is asked for.
    return part_of(ordered, first, count) if count else ([] for _ in part_of(ordered, 0, 1))


def _weighed(ctx: Context, texts: list[bytes], options: SortOptions) -> list[tuple[object, ...]]:
    """Return a tuple for each element: its sort key, followed by the element."""
    found = texts if options.by is None else options.by.found(ctx, texts)
    if not options.is_alpha:
        weights = weights_of(texts if options.by is None else [text or b"0" for text in found])
        return list(zip(weights, texts, strict=True))
    compared = _up_to_zero if options.target is None else bytes
    return [*zip([by is not None for by in found], _each_once(compared, found), texts, strict=True)]


def _in_pieces(copy: Sortable, first: int, count: int, descending: bool) -> Iterator[list[bytes]]:
    """Yield a range of elements in stored order, in pieces. ``descending`` has no effect on a set."""
    if isinstance(copy, Set):
        return (copy.items(*span) for span in spans(first, count))
    if descending:
        first = len(copy) - first - count
    if isinstance(copy, List):
        return texts_of(copy, first, count, descending)
    return (copy.names(*span)[:: -1 if descending else 1] for span in spans(first, count, descending))


def _texts_of(value: Sortable) -> list[bytes]:
    if type(value) is SortedSet:
        return value.names(0, len(value))
    return cast("list[bytes]", value.items())


def _members(value: Set, options: SortOptions) -> list[bytes]:
    if options.target is not None:
        # What is stored must not depend on the order of a set.
        return sorted(value.items(), reverse=options.descending)
    return sorted(value.items(), key=int) if value.encoding == INTSET else value.items()


def _in_stored_order(value: List | SortedSet, first: int, count: int, descending: bool) -> list[bytes]:
    if descending:
        first = len(value) - first - count
    if type(value) is SortedSet:
        texts = [member for member, _ in value.range(first, count)]
    else:
        texts = cast("List", value).items(first, count)
    return texts[::-1] if descending else texts


def _sorted(ctx: Context, args: Args, may_store: bool) -> Reply:
    options = SortOptions(args, may_store)
    value = ctx.db.get(args[1])
    ctx.hits += value is not None
    if value is None:
        ctx.missed(args[1])
        value = List()
    if type(value) not in (List, Set, SortedSet):
        raise WrongType
    value = cast("Sortable", value)
    if not may_store and _is_long(value, options):
        return _sorted_later(ctx, value, options)
    count = options.part_of(len(value))[1]
    further_count = count * (len(options.gets) - FEW_PATTERNS)
    if not may_store and further_count > FURTHER_RESULTS_MAX and ctx.level >= SORT_LIMITS_REPEATS:
        raise RequestError("the reply of SORT_RO would have too many elements; use LIMIT, or fewer GET patterns")
    read_count = count if not options.is_sorted and type(value) is not Set else len(value)
    ctx.expect(read_count)
    if not is_long_part(read_count, len(value)) or (type(value) is Set and value.encoding == INTSET):
        return _reply_or_store(ctx, [sorted_texts(ctx, value, options)], options, count)
    merger, copy = Merger(), value.copy()
    reply = _reply_or_store(ctx, paced(_sorted_in_pieces(ctx, copy, options, merger)), options, count)
    free(merger)
    free(copy)
    return reply


def _reply_or_store(ctx: Context, parts: Iterable[list[bytes]], options: SortOptions, count: int) -> Reply:
    """Return ``count`` sorted elements, or the values that GET selects for them; with STORE, store them instead."""
    if options.target is None and not options.gets:
        return [*chain.from_iterable(parts)]
    patterns = [*map(Pattern, options.gets)]
    shared = _SharedValues(ctx) if options.target is None else None
    answers = (_apply_gets(ctx, texts, patterns, shared) for texts in parts)
    if options.target is None:
        return [text for texts in answers for text in texts]
    result, size_bytes = List(), 0
    bytes_max = _stored_bytes_max(count * len(patterns)) if ctx.level >= SORT_LIMITS_REPEATS else STORED_BYTES_MAX
    for texts in answers:
        elements = [text or b"" for text in texts]
        size_bytes += sum(map(len, elements))
        if patterns and size_bytes > bytes_max and ctx.level >= SORT_STORES_LIMITED_BYTES:
            raise RequestError(f"SORT with GET stores at most {bytes_max} bytes")
        result.extend(elements)
    return _stored(ctx, options.target, result)


def _stored_bytes_max(length: int) -> int:
    return min(STORED_BYTES_MAX, FEW_STORED_BYTES_MAX + EACH_STORED_BYTES_MAX * length)


class _SharedValues:
    """Keeps one copy of each value in a reply, however many elements and patterns find it."""

    def __init__(self, ctx: Context) -> None:
        self._is_limited = ctx.level >= SORT_LIMITS_REPEATS
        self._values: dict[bytes | None, bytes | None] = {None: None}
        self._repeated_bytes = 0

    def take(self, found: list[bytes | None]) -> list[bytes | None]:
        """Return the shared copies of some values. Raise RequestError if the reply repeats too much."""
        known_count = len(self._values)
        shared = [*map(self._values.setdefault, found, found)]
        new = islice(reversed(self._values), len(self._values) - known_count)
        self._repeated_bytes += sum(map(len, filter(None, found))) - sum(map(len, filter(None, new)))
        if self._is_limited and self._repeated_bytes > REPEATED_BYTES_MAX:
            raise RequestError(f"SORT with GET answers at most {REPEATED_BYTES_MAX} bytes of values that it repeats")
        return shared


def _apply_gets(
    ctx: Context, texts: list[bytes], patterns: list[Pattern], shared: _SharedValues | None
) -> Sequence[bytes | None]:
    found = (pattern.found(ctx, texts) for pattern in patterns)
    columns = [*(found if shared is None else map(shared.take, found))]
    return [text for row in zip(*columns, strict=True) for text in row] if columns else texts


def _stored(ctx: Context, key: bytes, result: List) -> int:
    """Replace a key's value by a list, and return the length of the list."""
    if not len(result):
        dropped(ctx, key)
        return 0
    settle(ctx, result)
    ctx.db.set(key, result)
    ctx.db.count_changes(len(result) - 1)
    if ctx.on_event is not None:
        ctx.on_event(LIST, b"sortstore", key)
    return len(result)


def _sizes_after(args: Args, size_of: SizeOf) -> dict[bytes, int]:
    """Predict the size of the result, and the memory for sorting, for which the command's name stands."""
    options, source = SortOptions(args, may_store=True), args[1]
    sizes = _sizes_of_result(args, options, size_of)
    value = size_of.stored(source) if options.is_sorted and size_of(source) >= MANY_ELEMENTS else None
    if type(value) in (List, Set, SortedSet) and (length := len(cast("Sortable", value))) >= MANY_ELEMENTS:
        sizes[args[0]] = max(sizes.get(args[0], size_of(args[0])), SORTED_BYTES * length)
    return sizes


def _sizes_of_result(args: Args, options: SortOptions, size_of: SizeOf) -> dict[bytes, int]:
    """Predict the size of the result. Every node also builds one that is only the reply."""
    source = args[1]
    if not options.gets:
        return {} if options.target is None else {options.target: size_of.copied(source)}
    patterns = Counter(options.gets)
    if options.target is None and len(patterns) == len(options.gets) <= FEW_PATTERNS:
        return {}  # The reply takes a few references for each element, and shares or copies each value once.
    value = size_of.stored(source)
    if type(value) not in (List, Set, SortedSet):
        value = List()
    length = len(value)
    if size_of.is_changing(source):
        # A new element takes a byte at least.
        length += max(0, size_of(source) - (value.cost if length else 0))
    count = options.part_of(length)[1]
    size_bytes = RESULT_BYTES * count * len(options.gets)
    if options.target is None:
        # A repeated pattern copies its values again, until they are shared.
        repeats = max(patterns.values()) - 1
        size_bytes += repeats and repeats * min(size_of.total_bytes, _bytes_found(patterns, source, value, size_of))
        return {args[0]: size_of(args[0]) + size_bytes} if size_bytes >= REPLY_BYTES_MIN else {}
    found_bytes = _bytes_found(patterns, source, value, size_of, count)
    return {options.target: size_bytes + min(_stored_bytes_max(count * len(options.gets)), found_bytes)}


def _bytes_found(patterns: Counter[bytes], source: bytes, value: Any, size_of: SizeOf, count: int = 1 << 62) -> int:
    """Return the most that the GET patterns of a SORT find for ``count`` of its elements."""
    parsed = [(Pattern(text), times) for text, times in patterns.items()]
    size_bytes = sum([times * size_of.copied(source) for pattern, times in parsed if pattern.is_element])
    parsed = [(pattern, times) for pattern, times in parsed if not pattern.is_fixed]
    if size_of.is_changing(source) or len(value) * len(parsed) > LOOKUPS_MAX:
        # Distinct elements find distinct keys.
        are_distinct = type(value) in (Set, SortedSet) and not size_of.is_changing(source)
        return size_bytes + sum([times for _, times in parsed]) * size_of.total_bytes * (1 if are_distinct else count)
    texts = _texts_of(value) if parsed else []
    for pattern, times in parsed:
        sizes = {text: _bytes_at(pattern, text, size_of) for text in texts}
        size_bytes += times * sum(sorted(map(sizes.__getitem__, texts), reverse=True)[:count])
    return size_bytes


def _bytes_at(pattern: Pattern, text: bytes, size_of: SizeOf) -> int:
    key = pattern.before + text + pattern.after
    value = size_of.stored(key)
    if not pattern.field or size_of.is_changing(key):
        return size_of(key)
    fields = value.fields if type(value) is ExpiringHash else value
    return len(fields.get(pattern.field) or b"") if type(fields) is Hash else 0


def keys_of(args: Args) -> Sequence[bytes]:
    """Return the key that is sorted, and the one where the last STORE puts the result."""
    keys = [args[1]]
    at = 2
    while at < len(args):
        word = args[at].upper()
        if word == b"STORE" and at + 1 < len(args):
            keys[1:] = [args[at + 1]]
        at += 1 if type(args[at]) is ReleasedStore else 1 + WORDS.get(word, 0)
    return keys


def _slot_keys_of(args: Args) -> Sequence[bytes]:
    """Return the keys of SORT or SORT_RO for a cluster with shards. Raise NotWithShards."""
    try:
        options = SortOptions(args, may_store=True)
    except RequestError:
        return args[1:2]
    patterns = [*map(Pattern, options.gets), *([options.by] if options.is_sorted and options.by else [])]
    if not all(pattern.is_fixed for pattern in patterns):
        raise NotWithShards("with shards, BY and GET of SORT cannot name other keys; read those keys separately")
    return keys_of(args)


@command(
    "sort key:0 [BY=pattern:pattern:1] [LIMIT=offset_count(offset:integer count:integer)] [GET=pattern:pattern:1++] "
    "[order<ASC | DESC>] [ALPHA=sorting:token] [STORE=destination:2]", "write denyoom", keys="RO access, OW update",
    since="1.0.0", categories="list set sortedset dangerous", complexity=_OF_SORTED, find_keys=keys_of,
    makes_collection=True, sizes_after=_sizes_after, more_keys=(_PATTERN_KEYS, _STORE_KEY), has_key_patterns=True,
    slot_keys=_slot_keys_of,
)  # fmt: skip
def sort(ctx: Context, args: Args) -> Reply:
    """Sorts a list, set or sorted set, and optionally stores the result."""
    return _sorted(ctx, args, may_store=True)


@command(
    "sort_ro key:0 [BY=pattern:pattern:1] [LIMIT=offset_count(offset:integer count:integer)] "
    "[GET=pattern:pattern:1++] [order<ASC | DESC>] [ALPHA=sorting:token]", "readonly", keys="RO access", since="7.0.0",
    categories="list set sortedset dangerous", complexity=_OF_SORTED, sliced=True,
    find_keys=lambda args: args[1:2], more_keys=(_PATTERN_KEYS,), has_key_patterns=True, slot_keys=_slot_keys_of,
)  # fmt: skip
def sort_ro(ctx: Context, args: Args) -> Reply:
    """Sorts a list, set or sorted set."""
    return _sorted(ctx, args, may_store=False)
