# Prefetches keys where ``FastPath.run`` cannot, because it gets one command at a time. Included by front.pyx.

cdef int prefetch_for_callers(
    Front front, list callers, Py_ssize_t first, const char* text, const Py_ssize_t* ends
) except -1:
    """Prefetch for up to PREFETCHED_COMMANDS clients from ``first`` on, if they have sent one command each.

    The input of each lies in ``text``, and ends where ``ends`` says.
    """
    cdef Command commands[PREFETCHED_COMMANDS]
    cdef Py_ssize_t at, db = -1
    cdef const char* end
    cdef int count = 0
    if len(callers) - first < 2:
        return 0
    for at in range(first, min(len(callers), first + PREFETCHED_COMMANDS)):
        caller = callers[at]
        if type(caller) is not Transport or (count and (<Transport>caller)._db != db):
            continue
        end = text + ends[at]
        if cut(text + (ends[at - 1] if at else 0), end, &front._bounds, &commands[count]) == CALL:
            db = (<Transport>caller)._db
            count += commands[count].end == end
    return front._fast_path.prefetch(front._databases[db], commands, count) if count else 0


cdef const char* prefetch_for_checks(Transport transport, const char* at, const char* end) except NULL:
    """Prefetch for the next commands of a client, whose values admission may look at; return where they end."""
    cdef Front front = transport._front
    cdef Command commands[PREFETCHED_COMMANDS]
    cdef int count = 0
    while count < PREFETCHED_COMMANDS and cut(at, end, &front._bounds, &commands[count]) > CUT:
        at = commands[count].end
        count += 1
    front._fast_path.prefetch(front._databases[transport._db], commands, count)
    return at
