# cython: boundscheck=False, wraparound=False, cdivision=True, initializedcheck=False
"""Compiled fast paths for the commands that session stores, counters, queues and leaderboards use most.

Each function takes the command's Python function as ``fallback`` and returns its replacement. Before it has changed
anything, the replacement calls the fallback if the key needs Python (keyspace/database_compiled), an argument is
invalid, or a collection would be created, deleted or converted to another encoding.

Guarantees: the same replies, state and counters as the fallbacks.
"""

from functools import partial

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from cpython.long cimport PyLong_CheckExact
from kvservice.commands.base.collections_compiled cimport changeable
from kvservice.keyspace.database_compiled cimport (
    Found, Pending, changed_in_place, commit, find, is_unobserved, nothing_pending, set_expiry, spells_integer, store,
)

from kvservice.commands.base import list_encodings
from kvservice.commands.base.list_encodings import after_shrinking, before_growth
from kvservice.keyspace.pausing import PIECE
from kvservice.protocol.reply import OK
from kvservice.structures import Hash, List, Set, SortedSet
from kvservice.commands.hashes import hashes
from kvservice.commands.sets import encodings as set_forms
from kvservice.commands.sets.sets import POPPED
from kvservice.commands.sorted_sets import encodings as sorted_set_forms
from kvservice.commands.sorted_sets.members import WORDS
from kvservice.commands.sorted_sets.scores import score_of

cdef extern from *:
    bint add_overflows "__builtin_add_overflow"(long long left, long long right, long long* total) noexcept nogil

cdef long long LIFETIME_MAX = 1_000_000_000_000
"""In seconds or ms. An expiry time this far ahead cannot overflow."""
cdef Py_ssize_t ARGUMENTS_MAX = PIECE
"""A command with more arguments must be able to pause."""
cdef int SMALL_HASH = hashes.LISTPACK
cdef int SMALL_LIST = list_encodings.LISTPACK, LARGE_LIST = list_encodings.QUICKLIST
cdef Py_ssize_t SMALL_LIST_MAX = list_encodings.SMALL_MAX
cdef int LARGE_SET = set_forms.HASHTABLE
cdef int LARGE_SORTED_SET = sorted_set_forms.SKIPLIST


# -- arguments -----------------------------------------------------------------------------------------------------


cdef inline bint _is_integer(bytes text, long long* number) noexcept:
    return spells_integer(PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text), number)


cdef inline bint _is_lifetime(bytes text, long long* number) noexcept:
    return _is_integer(text, number) and 0 < number[0] <= LIFETIME_MAX


cdef inline bint _is_option(bytes word, char letter) noexcept:
    """Return whether a word is ``letter`` followed by X, in any case: EX, PX, NX."""
    cdef const char* text = PyBytes_AS_STRING(word)
    return PyBytes_GET_SIZE(word) == 2 and (text[0] | 32) == letter and (text[1] | 32) == c"x"


cdef inline bint _may_change(object db, bytes key, Found* found) except -1:
    return find(db, key, found) and is_unobserved(db, key)


# -- strings and expiry times -------------------------------------------------------------------------------------


cdef object _set_for(object ctx, bytes key, bytes text, long long lifetime_ms, bint is_only_new, object fallback, args):
    cdef Found found
    cdef long long number
    db = ctx.db
    if not _may_change(db, key, &found):
        return fallback(ctx, args)
    if is_only_new and found.value != NULL:
        return None
    cdef Pending pending = nothing_pending()
    store(db, None, &pending, &found, key, <object>number if _is_integer(text, &number) else text)
    set_expiry(db, None, &pending, &found, key, <long long>db.clock.now_ms + lifetime_ms)
    pending.changes += 1
    commit(db, &pending)
    return OK


def _set(fallback):
    def run(ctx, args):
        """SET key text EX|PX lifetime, with an optional NX before or after the lifetime."""
        cdef Py_ssize_t count = len(args), at = 3
        cdef long long lifetime
        if count == 6 and _is_option(args[3], c"n"):
            at = 4
        elif count != 5 and not (count == 6 and _is_option(args[5], c"n")):
            return fallback(ctx, args)
        cdef long long unit_ms = 1000 if _is_option(args[at], c"e") else _is_option(args[at], c"p")
        if not unit_ms or not _is_lifetime(args[at + 1], &lifetime):
            return fallback(ctx, args)
        return _set_for(ctx, args[1], args[2], lifetime * unit_ms, count == 6, fallback, args)

    return run


def _setex(long long unit_ms, fallback):
    def run(ctx, args):
        cdef long long lifetime
        if not _is_lifetime(args[2], &lifetime):
            return fallback(ctx, args)
        return _set_for(ctx, args[1], args[3], lifetime * unit_ms, False, fallback, args)

    return run


def _expire(long long unit_ms, fallback):
    def run(ctx, args):
        cdef Found found
        cdef long long lifetime
        db = ctx.db
        if len(args) != 3 or not _is_lifetime(args[2], &lifetime) or not _may_change(db, args[1], &found):
            return fallback(ctx, args)
        if found.value == NULL:
            return 0
        cdef Pending pending = nothing_pending()
        set_expiry(db, None, &pending, &found, args[1], <long long>db.clock.now_ms + lifetime * unit_ms)
        pending.changes += 1
        commit(db, &pending)
        return 1

    return run


def _increment(int sign, fallback):
    def run(ctx, args):
        cdef Found found
        cdef long long amount = 1, before = 0, total
        db = ctx.db
        # The lowest integer cannot be negated.
        if len(args) == 3 and (not _is_integer(args[2], &amount) or add_overflows(amount, -1, &total)):
            return fallback(ctx, args)
        if not _may_change(db, args[1], &found):
            return fallback(ctx, args)
        if found.value != NULL:
            if not PyLong_CheckExact(<object>found.value):
                return fallback(ctx, args)
            before = <object>found.value
        if add_overflows(before, sign * amount, &total):
            return fallback(ctx, args)
        cdef object value = total
        cdef Pending pending = nothing_pending()
        store(db, None, &pending, &found, args[1], value)
        pending.changes += 1
        commit(db, &pending)
        return value

    return run


# -- collections ---------------------------------------------------------------------------------------------------


cdef bint _stays_small(object ctx, object fields, object args) except -1:
    """Return whether a listpack hash stays one after an HSET, even if all the fields are new."""
    limits = ctx.thresholds
    cdef Py_ssize_t at, bytes_max = limits.hash_max_listpack_value
    for at in range(2, len(args)):
        if len(<bytes>args[at]) > bytes_max:
            return False
    return len(fields) + len(args) // 2 - 1 <= limits.hash_max_listpack_entries


def _hset(fallback):
    def run(ctx, args):
        db = ctx.db
        fields = changeable(db, args[1], Hash) if len(args) <= ARGUMENTS_MAX else None
        if fields is None or len(args) % 2 or (<int>fields.encoding == SMALL_HASH and not _stays_small(ctx, fields, args)):
            return fallback(ctx, args)
        cost = fields.cost
        added = fields.put_all(args, 2)
        changed_in_place(db, args[1], fields.cost - cost, len(args) // 2 - 1)
        return added

    return run


def _push(bint left, fallback):
    def run(ctx, args):
        db = ctx.db
        items = changeable(db, args[1], List) if len(args) <= ARGUMENTS_MAX else None
        if items is None:
            return fallback(ctx, args)
        cost = items.cost
        if <int>items.encoding == SMALL_LIST:
            before_growth(ctx, items, args[2:])
        items.push(args, 2, left)
        changed_in_place(db, args[1], items.cost - cost, len(args) - 2)
        return len(items)

    return run


def _pop(bint left, fallback):
    def run(ctx, args):
        db = ctx.db
        items = changeable(db, args[1], List) if len(args) == 2 else None
        cdef Py_ssize_t length = 0 if items is None else len(items)
        if length < 2:
            return fallback(ctx, args)
        cost = items.cost
        text = items.remove(0 if left else length - 1)
        if length <= SMALL_LIST_MAX and <int>items.encoding == LARGE_LIST:
            after_shrinking(ctx, items)
        changed_in_place(db, args[1], items.cost - cost, 1)
        return text

    return run


def _sadd(fallback):
    def run(ctx, args):
        db = ctx.db
        members = changeable(db, args[1], Set) if len(args) <= ARGUMENTS_MAX else None
        if members is None or <int>members.encoding != LARGE_SET:
            return fallback(ctx, args)
        cost = members.cost
        added = members.put_all(args, 2)
        if added:
            changed_in_place(db, args[1], members.cost - cost, added)
        return added

    return run


def _spop(fallback):
    def run(ctx, args):
        db = ctx.db
        members = changeable(db, args[1], Set) if len(args) == 2 else None
        if members is None or len(members) < 2:
            return fallback(ctx, args)
        cost = members.cost
        name = members.at(ctx.random_source.randrange(0, len(members)))
        members.remove(name)
        changed_in_place(db, args[1], members.cost - cost, 1)
        ctx.effect = (POPPED, args[1], name)
        return name

    return run


def _zadd(fallback):
    def run(ctx, args):
        cdef long long whole
        if len(args) != 4:
            return fallback(ctx, args)
        db = ctx.db
        members = changeable(db, args[1], SortedSet)
        if members is None or <int>members.encoding != LARGE_SORTED_SET:
            return fallback(ctx, args)
        if _is_integer(args[2], &whole):
            score = <object><double>whole
        elif args[2].upper() in WORDS:
            return fallback(ctx, args)
        else:
            score = score_of(args[2])
        current = members.get(args[3])
        if current is not None and current == score:
            return 0
        cost = members.cost
        members.put(args[3], score)
        changed_in_place(db, args[1], members.cost - cost, 1)
        return 1 if current is None else 0

    return run


def _zpop(bint highest, fallback):
    def run(ctx, args):
        cdef Found found
        db = ctx.db
        if len(args) != 2 or not find(db, args[1], &found):
            return fallback(ctx, args)
        if found.value == NULL:
            return []
        members = changeable(db, args[1], SortedSet)
        if members is None or len(members) < 2:
            return fallback(ctx, args)
        cost = members.cost
        (taken,) = members.take(len(members) - 1 if highest else 0, 1)
        changed_in_place(db, args[1], members.cost - cost, 1)
        return list(taken)

    return run


COMMANDS = {
    "set": _set,
    "setex": partial(_setex, 1000),
    "psetex": partial(_setex, 1),
    "expire": partial(_expire, 1000),
    "pexpire": partial(_expire, 1),
    "incr": partial(_increment, 1),
    "incrby": partial(_increment, 1),
    "decr": partial(_increment, -1),
    "decrby": partial(_increment, -1),
    "hset": _hset,
    "lpush": partial(_push, True),
    "rpush": partial(_push, False),
    "lpop": partial(_pop, True),
    "rpop": partial(_pop, False),
    "sadd": _sadd,
    "spop": _spop,
    "zadd": _zadd,
    "zpopmin": partial(_zpop, False),
    "zpopmax": partial(_zpop, True),
}
