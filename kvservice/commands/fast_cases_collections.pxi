# The fast cases of hashes, lists, sets and streams. Included by fast_cases_compiled.pyx.

cdef int SMALL_HASH = hashes.LISTPACK, LARGE_HASH = hashes.HASHTABLE
cdef int SMALL_LIST = list_encodings.LISTPACK, LARGE_LIST = list_encodings.QUICKLIST
cdef Py_ssize_t SMALL_LIST_MAX = list_encodings.SMALL_MAX
cdef int SMALL_SET = set_forms.LISTPACK, LARGE_SET = set_forms.HASHTABLE
cdef Py_ssize_t NAMED_FIELDS_MAX = 16
"""HMGET compares so many fields with each other, to leave a repeated one to Python."""


# -- hashes --------------------------------------------------------------------------------------------------------


cdef object _put_fields(object ctx, object db, object fields, object args):
    """Mirror hashes.store."""
    cdef Py_ssize_t at, longest = 0, length_before = len(fields)
    cost = fields.cost
    added = fields.put_all(args, 2)
    if <int>fields.encoding == SMALL_HASH:
        for at in range(2, len(args)):
            longest = max(longest, len(<bytes>args[at]))
        limits = thresholds_of(ctx)
        if len(fields) > limits.hash_max_listpack_entries or longest > limits.hash_max_listpack_value:
            fields.encoding = LARGE_HASH
    _close(db, args[1], fields, length_before, cost, len(args) // 2 - 1)
    return added


def _hset(bint counts_added, general):
    def run(ctx, args):
        db = DB.of(ctx)
        fields = _open(db, args[1], Hash) if len(args) <= ARGUMENTS_MAX and len(args) % 2 == 0 else None
        if fields is None:
            return general(ctx, args)
        added = _put_fields(ctx, db, fields, args)
        return added if counts_added else OK

    return run


def _hincrby(general):
    def run(ctx, args):
        cdef long long amount, before = 0, total
        db = DB.of(ctx)
        fields = _open(db, args[1], Hash) if _is_integer(args[3], &amount) else None
        if fields is None:
            return general(ctx, args)
        text = fields.get(args[2])
        if (text is not None and not _is_integer(text, &before)) or add_overflows(before, amount, &total):
            return general(ctx, args)
        cdef object value = total
        _put_fields(ctx, db, fields, (args[0], args[1], args[2], b"%d" % value))
        return value

    return run


def _hmget(general):
    def run(ctx, args):
        cdef Found found
        cdef Py_ssize_t at, earlier, count = len(args)
        if count - 2 > NAMED_FIELDS_MAX or not _is_missing_or(DB.of(ctx), args[1], Hash, &found):
            return general(ctx, args)
        if found.value == NULL:
            _missed(ctx, args[1])
            return [None] * (count - 2)
        for at in range(3, count):
            for earlier in range(2, at):
                if <bytes>args[at] == <bytes>args[earlier]:
                    return general(ctx, args)
        HITS.add(ctx, 1)
        return (<object>found.value).get_all(args, 2)

    return run


def _hgetall(general):
    def run(ctx, args):
        cdef Found found
        if not _is_missing_or(DB.of(ctx), args[1], Hash, &found):
            return general(ctx, args)
        if found.value == NULL:
            _missed(ctx, args[1])
            return {}
        fields = <object>found.value
        if len(fields) >= READ_MAX:
            return general(ctx, args)
        HITS.add(ctx, 1)
        return dict(fields.items())

    return run


# -- lists ---------------------------------------------------------------------------------------------------------


cdef int _close_shrunk(object ctx, bytes key, object items, Py_ssize_t length_before, object cost) except -1:
    """Finish the removal of elements from a list; each counts as a change."""
    cdef Py_ssize_t length = len(items)
    if length <= SMALL_LIST_MAX and <int>items.encoding == LARGE_LIST:
        after_shrinking(ctx, items)
    return _close(DB.of(ctx), key, items, length_before, cost, length_before - length)


cdef int _push_all(object ctx, bytes key, object items, object texts, bint left, Py_ssize_t changes) except -1:
    cdef Py_ssize_t length_before = len(items), added_bytes = 0, bytes_max, count_max
    cost = items.cost
    if <int>items.encoding == SMALL_LIST:
        # Mirror list_encodings.before_growth.
        bytes_max, count_max = limits_of(thresholds_of(ctx).list_max_listpack_size)
        for text in texts:
            added_bytes += len(text)
        if length_before + len(texts) > count_max or <Py_ssize_t>items.listpack_bytes() + added_bytes > bytes_max:
            items.encoding = LARGE_LIST
    items.push(texts, 0, left)
    return _close(DB.of(ctx), key, items, length_before, cost, changes)


cdef object _pop_one(object ctx, bytes key, object items, bint left):
    cdef Py_ssize_t length = len(items)
    cost = items.cost
    text = items.remove(0 if left else length - 1)
    _close_shrunk(ctx, key, items, length, cost)
    return text


def _push(bint left, general):
    def run(ctx, args):
        items = _open(DB.of(ctx), args[1], List) if len(args) <= ARGUMENTS_MAX else None
        if items is None:
            return general(ctx, args)
        _push_all(ctx, args[1], items, args[2:], left, len(args) - 2)
        return len(items)

    return run


def _pop(bint left, general):
    def run(ctx, args):
        items = _open(DB.of(ctx), args[1], List) if len(args) == 2 else None
        if items is None:
            return general(ctx, args)
        return _pop_one(ctx, args[1], items, left) if len(items) else None

    return run


def _rpoplpush(general):
    def run(ctx, args):
        db = DB.of(ctx)
        source = _open(db, args[1], List) if args[1] != args[2] else None
        if source is not None and not len(source):
            return None
        target = None if source is None else _open(db, args[2], List)
        if target is None:
            return general(ctx, args)
        text = _pop_one(ctx, args[1], source, False)
        # The removal counts as the change, as in Redis.
        _push_all(ctx, args[2], target, [text], True, 0)
        return text

    return run


def _lrem(general):
    def run(ctx, args):
        cdef long long count
        is_usual = _is_integer(args[2], &count) and -ARGUMENTS_MAX <= count <= ARGUMENTS_MAX
        items = _open(DB.of(ctx), args[1], List) if is_usual else None
        if items is None:
            return general(ctx, args)
        cdef Py_ssize_t length = len(items)
        if not length:
            return 0
        cdef list positions = items.find(args[3], abs(count) if count else length, length, count >= 0)
        if positions:
            if count < 0:
                positions.reverse()
            cost = items.cost
            items.remove_at(positions)
            _close_shrunk(ctx, args[1], items, length, cost)
        return len(positions)

    return run


# -- sets ----------------------------------------------------------------------------------------------------------


def _sadd(general):
    def run(ctx, args):
        db = DB.of(ctx)
        members = changeable(db, args[1], Set) if len(args) <= ARGUMENTS_MAX else None
        if members is None:
            return general(ctx, args)
        cdef int encoding = members.encoding
        # Job queues register their name with every job. With a limit of 0, even that converts a listpack.
        if encoding == SMALL_SET and len(args) == 3 and members.get(args[2]):
            return 0 if thresholds_of(ctx).set_max_listpack_entries else general(ctx, args)
        if encoding != LARGE_SET:
            return general(ctx, args)
        cost = members.cost
        added = members.put_all(args, 2)
        if added:
            changed_in_place(db, args[1], members.cost - cost, added)
        return added

    return run


def _spop(general):
    def run(ctx, args):
        db = DB.of(ctx)
        members = changeable(db, args[1], Set) if len(args) == 2 else None
        if members is None or len(members) < 2:
            return general(ctx, args)
        cost = members.cost
        name = members.at(ctx.random_source.randrange(0, len(members)))
        members.remove(name)
        changed_in_place(db, args[1], members.cost - cost, 1)
        ctx.effect = (POPPED, args[1], name)
        return name

    return run


def _remove_members(wanted, general):
    def run(ctx, args):
        """SREM, or ZREM."""
        db = DB.of(ctx)
        members = _open(db, args[1], wanted) if len(args) <= ARGUMENTS_MAX else None
        if members is None:
            return general(ctx, args)
        cdef Py_ssize_t length = len(members)
        cost = members.cost
        removed = members.remove_all(args, 2)
        if removed:
            _close(db, args[1], members, length, cost, removed)
        return removed

    return run


# -- streams -------------------------------------------------------------------------------------------------------


def _xtrim(general):
    def run(ctx, args):
        """XTRIM key MAXLEN ~ length, as long as no whole node can go. XADD is in streams/adding_compiled.pyx."""
        cdef long long length_max
        if len(args) != 5 or not _is_word(args[2], b"maxlen") or args[3] != b"~":
            return general(ctx, args)
        is_valid = _is_integer(args[4], &length_max) and length_max >= 0
        stream = changeable(DB.of(ctx), args[1], Stream) if is_valid else None
        if stream is not None:
            entries = stream.entries
            excess = entries.n - length_max
            if excess <= 0 or excess < entries.nodes()[0].count:
                return 0
        return general(ctx, args)

    return run
