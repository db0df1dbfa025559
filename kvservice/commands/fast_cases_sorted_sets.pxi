# The fast cases of sorted sets. Included by fast_cases_compiled.pyx.

cdef int SMALL_SORTED_SET = sorted_set_forms.LISTPACK, LARGE_SORTED_SET = sorted_set_forms.SKIPLIST


# -- single members ------------------------------------------------------------------------------------------------


cdef inline object _score(bytes text):
    """Parse a score. Raise RequestError."""
    cdef long long whole
    return <object><double>whole if _is_integer(text, &whole) else score_of(text)


cdef int _put_score(object ctx, bytes key, object members, bytes member, double score, bint is_new) except -1:
    """Mirror sorted_sets/encodings.put, and finish the change."""
    cdef Py_ssize_t length = len(members)
    cost = members.cost
    if <int>members.encoding == SMALL_SORTED_SET:
        limits = thresholds_of(ctx)
        if is_new and (length >= limits.zset_max_listpack_entries or len(member) > limits.zset_max_listpack_value):
            members.encoding = LARGE_SORTED_SET
        elif score == 0:
            score = 0  # A listpack has no -0.
    members.put(member, score)
    return _close(DB.of(ctx), key, members, length, cost, 1)


def _zadd(general):
    def run(ctx, args):
        cdef long long whole
        if len(args) != 4 or (not _is_integer(args[2], &whole) and args[2].upper() in WORDS):
            return general(ctx, args)
        members = _open(DB.of(ctx), args[1], SortedSet)
        if members is None:
            return general(ctx, args)
        score = _score(args[2])
        current = members.get(args[3])
        if current is not None and current == score:
            return 0
        _put_score(ctx, args[1], members, args[3], score, current is None)
        return 1 if current is None else 0

    return run


def _zincrby(general):
    def run(ctx, args):
        members = _open(DB.of(ctx), args[1], SortedSet)
        if members is None:
            return general(ctx, args)
        cdef double score = _score(args[2])
        current = members.get(args[3])
        if current is not None:
            score += <double>current
            if isnan(score):
                return general(ctx, args)
            if score == <double>current:
                return score
        _put_score(ctx, args[1], members, args[3], score, current is None)
        return score

    return run


def _zpop(bint highest, general):
    def run(ctx, args):
        db = DB.of(ctx)
        members = _open(db, args[1], SortedSet) if len(args) == 2 else None
        if members is None:
            return general(ctx, args)
        cdef Py_ssize_t length = len(members)
        if not length:
            return []
        cost = members.cost
        (taken,) = members.take(length - 1 if highest else 0, 1)
        _close(db, args[1], members, length, cost, 1)
        return list(taken)

    return run


def _zrank(bint from_highest, general):
    def run(ctx, args):
        cdef Found found
        if len(args) != 3 or not _is_missing_or(DB.of(ctx), args[1], SortedSet, &found):
            return general(ctx, args)
        if found.value == NULL:
            _missed(ctx, args[1])
            return None
        members = <object>found.value
        HITS.add(ctx, 1)
        score = members.get(args[2])
        if score is None:
            return None
        rank = members.below(score, args[2])
        return len(members) - 1 - rank if from_highest else rank

    return run


# -- ranges --------------------------------------------------------------------------------------------------------


cdef struct Bound:
    # One end of a range: by score, or by rank.
    double score
    bint is_exclusive
    long long rank


cdef struct Ranks:
    # ``end`` is exclusive. In an empty range it may be below ``begin``.
    long long begin
    long long end


cdef bint _is_bound(bytes text, bint by_score, Bound* bound) except -1:
    """Parse one end of a range; return False if it is invalid."""
    if not by_score:
        # Far beyond the length of any collection, and far from overflowing.
        return _is_integer(text, &bound.rank) and -(1LL << 62) < bound.rank < 1LL << 62
    cdef const char* start = PyBytes_AS_STRING(text)
    cdef long long whole
    bound.is_exclusive = start[0] == c"("
    if spells_integer(start + bound.is_exclusive, PyBytes_GET_SIZE(text) - bound.is_exclusive, &whole):
        bound.score = <double>whole
    elif text == b"-inf" or text == b"+inf":
        bound.score = -INFINITY if start[0] == c"-" else INFINITY
    else:
        try:
            bound.score, bound.is_exclusive = bound_of(text)
        except RequestError:
            return False
    return True


cdef Ranks _ranks_between(object members, bint by_score, Bound low, Bound high) except *:
    """Mirror sorted_sets/ranges.by_score and by_rank."""
    if by_score:
        begin = members.below(low.score, b"", low.is_exclusive)
        return Ranks(begin, members.below(high.score, b"", not high.is_exclusive))
    cdef long long size = len(members)
    return Ranks(
        max(low.rank + size, 0) if low.rank < 0 else low.rank,
        min(high.rank + size if high.rank < 0 else high.rank, size - 1) + 1,
    )


def _zrange(bint by_score, bint from_highest, general):
    def run(ctx, args):
        """The range, then WITHSCORES and, by score, LIMIT. Other options are left to ``general``."""
        cdef Found found
        cdef Bound low, high
        cdef long long offset = 0, limit = -1, size
        cdef bint with_scores = False
        cdef Py_ssize_t at = 4, count = len(args)
        while at < count:
            if _is_word(args[at], b"withscores"):
                with_scores = True
                at += 1
            elif (
                by_score and at + 2 < count and _is_word(args[at], b"limit")
                and _is_integer(args[at + 1], &offset) and _is_integer(args[at + 2], &limit) and offset >= 0
            ):
                at += 3
            else:
                return general(ctx, args)
        if not _is_bound(args[2], by_score, &low) or not _is_bound(args[3], by_score, &high):
            return general(ctx, args)
        if not _is_missing_or(DB.of(ctx), args[1], SortedSet, &found):
            return general(ctx, args)
        if found.value == NULL:
            _missed(ctx, args[1])
            return []
        members = <object>found.value
        cdef Ranks ranks = _ranks_between(members, by_score, low, high)
        size = max(ranks.end - ranks.begin, 0)
        size = max(size - offset, 0) if limit < 0 else min(max(size - offset, 0), limit)
        if size >= READ_MAX:
            return general(ctx, args)
        HITS.add(ctx, 1)
        cdef list found_members = []
        if size:
            first = len(members) - ranks.end if from_highest else ranks.begin + offset
            found_members = members.range(first, size) if with_scores else members.names(first, size)
            if from_highest:
                found_members.reverse()
        if not with_scores:
            return found_members
        reply = PairsReply()
        for pair in found_members:
            PyList_Append(reply, (<tuple>pair)[0])
            PyList_Append(reply, (<tuple>pair)[1])
        return reply

    assert not (by_score and from_highest), "ZREVRANGEBYSCORE has its bounds the other way round"
    return run


def _zremrange(bint by_score, general):
    def run(ctx, args):
        cdef Bound low, high
        db = DB.of(ctx)
        is_valid = _is_bound(args[2], by_score, &low) and _is_bound(args[3], by_score, &high)
        members = _open(db, args[1], SortedSet) if is_valid else None
        if members is None:
            return general(ctx, args)
        cdef Py_ssize_t length = len(members)
        if not length:
            return 0
        cdef Ranks ranks = _ranks_between(members, by_score, low, high)
        if ranks.begin >= ranks.end:
            return 0
        cdef Py_ssize_t count = ranks.end - ranks.begin
        if count > ARGUMENTS_MAX:
            return general(ctx, args)
        cost = members.cost
        members.take(ranks.begin, count)
        _close(db, args[1], members, length, cost, count)
        return count

    return run
