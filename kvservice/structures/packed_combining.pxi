# Unions, intersections and differences of tables, without a Python object for each member. Included by packed.pyx.

cdef enum:  # how the scores of a member are aggregated
    SUM = 0
    MIN = 1
    MAX = 2


def extend_from(Table target not None, Table source not None, uint32_t first, uint32_t count, Table within=None):
    """Add the members at some positions of ``source`` that are new to a set or to scores.

    With ``within``, add only members that it has too, with their scores there.
    """
    cdef Table valued = source if within is None else within
    cdef bint is_scored = isinstance(target, Scores)
    cdef uint8_t *p = NULL
    cdef uint8_t *found
    cdef uint8_t *own
    cdef uint8_t spare[SPELLED]
    cdef uint32_t at
    if target is source or target is within or (not isinstance(valued, Scores) if is_scored else type(target) is not Set):
        raise TypeError("members go to another set, and scores to other scores")
    for at in range(first, min(source.n, first + <uint64_t>count)):
        found = p = next_member(source, at, p, spare)
        if (within is None or find_row(within, p, &found) >= 0) and find_row(target, p, &own) < 0:
            if is_scored:
                set_score(<Scores>target, -1, NULL, p, score_in(found))
            else:
                refer(p, width(p), 1)
                append(target, p, width(p))


def combine(Scores target, list sources not None, uint32_t first, uint32_t count, bint in_all, bint is_counted, int join):
    """Go through some positions of the first source, and aggregate the members that pass into ``target``, if any.

    A source is a set or scores, with a weight. A member passes if all the others have it, or without ``in_all`` if none
    has. With ``is_counted``, and in a set, every score is 1. Return how many have passed.
    """
    cdef Table walked, other
    cdef double own_weight, other_weight, score, current
    cdef uint8_t *p = NULL
    cdef uint8_t *found
    cdef uint8_t spare[SPELLED]
    cdef uint32_t at, passed = 0
    cdef int64_t position
    cdef Py_ssize_t i
    for table, _ in sources:
        if not isinstance(table, Table) or table is target:
            raise TypeError("a source is another table")
    walked, own_weight = sources[0]
    for at in range(first, min(walked.n, first + <uint64_t>count)):
        p = next_member(walked, at, p, spare)
        score = number_or_zero(weighted(walked, p, own_weight, is_counted))
        for i in range(1, len(sources)):
            other, other_weight = sources[i]
            if (find_row(other, p, &found) >= 0) != in_all:
                break
            if in_all:
                score = joined(score, weighted(other, found, other_weight, is_counted), join)
        else:
            passed += 1
            if target is None:
                continue
            position = find_row(target, p, &found)
            if position >= 0:
                current = score_in(found)
                score = joined(current, score, join)
                if current == 0:  # To ``set_score``, 0 and -0 are the same score.
                    remove_position(target, position)
                    position = -1
            set_score(target, position, found, p, score)
    return passed


cdef inline double weighted(Table t, const uint8_t *p, double by, bint is_counted) noexcept:
    return by if is_counted or not t.flags & SCORED else score_in(p) * by

cdef inline double number_or_zero(double score) noexcept:
    """Return a score, or 0 in place of NaN, which infinity times 0 gives."""
    return score if score == score else 0.0

cdef inline double joined(double total, double score, int join) noexcept:
    if join == SUM:
        return number_or_zero(total + score)
    return score if (score < total if join == MIN else score > total) else total
