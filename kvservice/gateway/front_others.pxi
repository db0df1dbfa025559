# Commands that are not batched, between commands that are. Included by front.pyx.
#
# The Connection gets only those commands. It puts its calls into the log at once, and a poll's batches follow at the end
# of the poll. So the input is taken in turns, one for each poll: what comes first is batched, then the Connection gets
# the other commands, and then the rest is batched behind its calls. All of them usually share one entry.

cdef enum:
    # Fewer commands at the start or the end of some input go to the Connection with the others.
    NEIGHBOURS_MIN = 2
    # So do fewer than this between two others, because each turn of the Connection costs about as much as they do there.
    BETWEEN_MIN = 12


cdef int leave_to_connection(Transport transport, const char* at, const char* end) except -1:
    """Pass on the commands that are not batched, of which the first is at ``at``."""
    cdef Front front = transport._front
    cdef const char* rest = end_of_others(transport, at, end) if front._may_write else NULL
    # Only these two say that the input begins with a command, and not in the middle of one.
    if rest == NULL or rest == end or not (
        transport._server == FRONT or front._try_fast_path(transport) or try_behind_calls(transport)
    ):
        return front._hand_over(transport, at, end)
    # The rest is kept first, so that the Connection finds it if the socket breaks. It waits for the next poll, because
    # these commands may change what the node allows.
    keep_for_next_poll(transport, rest, end)
    return front._hand_over(transport, at, rest)


cdef const char* end_of_others(Transport transport, const char* at, const char* end) except? NULL:
    """Return where commands begin that are worth batching again, or ``end``; NULL if the input must stay undivided."""
    cdef Front front = transport._front
    cdef const char* place = at
    cdef const char* run = at
    cdef const char* text
    cdef Py_ssize_t size, count = 0
    cdef Command command
    cdef bint is_queued = False
    cdef int kind
    while place < end:
        kind = OTHER if place == at or is_queued else cut(place, end, &front._bounds, &command)
        if kind > CUT and kind != POP and not command.is_checked and is_admitted(transport, &command):
            count += command.text_size if kind == TRANSACTION else 1
            place = command.end
            if count >= BETWEEN_MIN:
                break
            continue
        place = end_of_command(place, end, &text, &size)
        if place == NULL:
            break
        name = text[: min(size, NAME_MAX)].upper()
        if name in front._together:
            return NULL
        if name in (b"MULTI", b"EXEC", b"DISCARD"):
            is_queued = name == b"MULTI"
        run, count = place, 0
    return run if count >= NEIGHBOURS_MIN else end


cdef bint is_open_transaction(const char* at, const char* end) noexcept:
    """Return whether some input begins like MULTI, and ends before EXEC does."""
    cdef const char* name
    cdef Py_ssize_t size
    if memcmp(at, "*1\r\n$5\r\n", min(8, end - at)):
        return False
    while at < end:
        at = end_of_command(at, end, &name, &size)
        if at == NULL:
            break
        if size == 4 and not strncasecmp(name, "exec", 4):
            return False
    return True


cdef int keep_for_next_poll(Transport transport, const char* at, const char* end) except -1:
    """Keep input until the batches of this poll are enqueued. For so short a time, the socket stays watched."""
    put(&transport._unread, at, end - at)
    transport._is_held = transport._is_watched_while_held = True
    return transport._front._resume(transport)


cdef bint try_behind_calls(Transport transport) except -1:
    """Prepare to batch commands behind the pending calls of the client's Connection; return whether that is allowed."""
    cdef Front front = transport._front
    if not front._may_write or transport._group is not None or (transport._server == CONNECTION and transport._waiting):
        return False
    front._count_as_pending(transport)
    cdef int protocol = transport._session.protocol_behind_calls()
    if not protocol:
        return False
    front._follow_session(transport, protocol)
    transport._server = CONNECTION_AFTER_BATCHES
    return True
