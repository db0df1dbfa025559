# Commands that may block. Included by front.pyx.
#
# Such a command is the only one that its client has in flight: it waits for the earlier replies, and the input behind
# it waits for its own. A write is logged as a REDAN.WAIT, like every blocking command. XREAD runs as a read first, and
# if it finds nothing, comes back to the start of the client's input, with ids in place of ``$``, to be logged too.

cdef class Pop:
    """A logged blocking command that the client's Connection does not know of.

    If it finds data, the front answers it like any write. Otherwise its wait begins, and the front answers it when a
    later command serves it. In every other case the client is handed to dispatch/clients/blocked: if it sends more or
    leaves, if the batch is unfolded, or if that module asks for it.
    """

    cdef Transport transport
    cdef bytes name  # of the wait
    cdef bytes text  # the REDAN.WAIT
    cdef object begun  # from ``begin_pop``
    cdef bint is_read
    cdef bint is_blocked  # it has run, and found nothing
    cdef object caller  # None until the client is handed over; then the session in which ``text`` is sent

    def answer(self, reply) -> bool:
        """Send the reply to a wait that has ended; False, with nothing changed, if the Connection has to."""
        cdef Transport transport = self.transport
        cdef Front front = transport._front
        if transport._phase != OPEN or transport._server != FRONT or transport._is_full:
            return False
        del front._blocked[self.name]
        end_pop(transport)
        put_late_reply(transport, reply)
        front._send_soon(transport)
        return True

    def hand_over(self) -> None:
        """Make the client an ordinary blocked client."""
        hand_over_pop(self.transport)


cdef int route_blocking(
    Transport transport, const char* at, const char* end, const Command* command, bint is_logged=False
) except -1:
    """Route input that begins with a command that may block, from a client that has all its replies."""
    cdef Front front = transport._front
    if front._may_write and (command.is_write or is_logged):
        front._for_log = front._batch_or_new(front._for_log)
        front._for_log._add_pop(transport, at, command)
        if command.end < end:
            hold_for_pop(transport, command.end, end)
    elif not command.is_write and front._read_path in (_IN_ROUNDS, _UNDER_LEASE) and end - at <= SLICE_BYTES:
        front._for_round = front._batch_or_new(front._for_round)
        front._for_round._add(transport, at, command.end - at)
        front._for_round.reads += 1
        front._fallback_reads += front._counts_reads
        transport._waits_for_round = transport._read_may_block = True
        if command.end < end:
            front._hold(transport, command.end, end)
    else:
        return front._hand_over(transport, at, end)
    return front._note_read(transport, command.end - at, command.spec)


cdef int route_empty_read(Transport transport, const char* at, const char* end, const Command* command) except -1:
    """Route the input that ``wait_after_read`` has left."""
    cdef bytes text = transport._empty_read
    transport._empty_read = None
    if (
        command.kind == POP
        and transport._front._may_write
        and not transport._waiting
        and at[: command.end - at] == text
        and is_admitted(transport, command)
    ):
        # The log does not count it, because it has run as a read.
        note(&transport._front._fast_path.ran, command.spec)
        return route_blocking(transport, at, end, command, True)
    return transport._front._hand_over(transport, at, end)


cdef bint wait_after_read(Transport transport, const char* at, const char* end) except -1:
    """If the read that was just declined has found nothing, keep it for the log, and the given input behind it."""
    cdef Front front = transport._front
    args, front._fast_path.calls.empty_read = front._fast_path.calls.empty_read, None
    if args is None or end - at > SLICE_BYTES or transport._phase != OPEN or transport._server != FRONT:
        return False
    if at < end:
        put(&transport._unread, at, end - at)
    transport._empty_read = encode_commands([args])
    put_back(transport, transport._empty_read)
    return True


cdef int put_back(Transport transport, bytes text) except -1:
    """Put a command in front of the client's input, for the next poll."""
    if transport._unread.size:
        text += transport._unread.content[: transport._unread.size]
    transport._unread.size = 0
    put(&transport._unread, text, len(text))
    transport._is_watched_while_held |= not transport._is_held
    transport._is_held = True
    return transport._front._resume(transport)


cdef int hold_for_pop(Transport transport, const char* at, const char* end) except -1:
    """Keep input until the client has all its replies. Its socket stays watched: nothing is popped for one that left."""
    put(&transport._unread, at, end - at)
    transport._is_held = transport._is_watched_while_held = True
    return 0


cdef int end_hold_for_pop(Transport transport) except -1:
    """Leave such input to the Connection, because more has arrived, or its end."""
    cdef Front front = transport._front
    cdef size_t size = transport._unread.size
    transport._is_watched_while_held = False
    if transport._is_resumed:
        return front._update_epoll(transport)
    transport._is_held = False
    if transport._pop is not None:
        hand_over_pop(transport)
    memcpy(front._chunk, transport._unread.content, size)
    transport._unread.size = 0
    return front._hand_over(transport, front._chunk, front._chunk + size)


cdef bint run_pop(Pop pop, const char* commands, Py_ssize_t at, Py_ssize_t end) except -1:
    """Answer a blocking command or begin its wait; False, with nothing changed, if its ``caller`` has to run it."""
    cdef Transport transport = pop.transport
    cdef Front front = transport._front
    cdef SpecTable calls = front._fast_path.calls
    cdef Py_ssize_t stopped = at
    if pop.caller is not None:
        return False
    if transport._phase >= CLOSING or transport._server == CONNECTION:
        pass
    elif pop.is_read:
        # With shards, Python has to check the slot.
        if front._fast_path.owned is None and (reply := front._run_logged_read(transport._db, pop.text)) is not None:
            stopped, calls.has_blocked = end, reply is WAITS
            if reply is not WAITS:
                put_late_reply(transport, reply)
    else:
        front._turn_to(transport)
        calls.wait_name, calls.has_blocked = pop.name, False
        try:
            stopped = front._run(commands, at, end, &transport._out, transport._protocol, None)
        finally:
            calls.wait_name = None
    if stopped < end:
        hand_over_pop(transport)
        return False
    if not calls.has_blocked:
        end_pop(transport)
        front._answered(transport)
        return True
    pop.is_blocked = True
    front._blocked[pop.name] = pop
    if transport._server != FRONT:
        # Its ACL rules may have changed.
        hand_over_pop(transport)
    return True


cdef int put_late_reply(Transport transport, object reply) except -1:
    cdef size_t before = transport._out.size
    try:
        put_reply(reply, &transport._out, transport._protocol)
    except Exception as error:
        transport._session.reply_failed(error)
    else:
        transport._front._bytes_written += transport._out.size - before
    return 0


cdef int end_pop(Transport transport) except -1:
    transport._pop = None
    transport._waiting -= 1
    if transport._is_held:
        transport._front._resume(transport)
    return 0


cdef int hand_over_pop(Transport transport) except -1:
    """Make the client of a ``Pop`` an ordinary blocked client. The command keeps its place in the log."""
    cdef Pop pop = transport._pop
    end_pop(transport)
    transport._use_connection()
    if pop.is_blocked:
        del transport._front._blocked[pop.name]
    pop.caller = transport._front._adopt_pop(transport._session, pop.text, pop.begun)
    if pop.is_blocked:
        pop.caller.deliver([WAITS])
    return 0
