# Commands of many clients that wait together for a log entry or a ReadIndex round. Included by front.pyx.

cdef class CommandBatch:
    """Fast-path commands of many clients that run together, in arrival order."""

    cdef Front _front
    cdef Buffer _commands
    cdef Buffer _writes
    cdef list _transports  # for each caller its Transport, or its Pop
    cdef Py_ssize_t* _ends
    cdef Py_ssize_t _room
    cdef Py_ssize_t _next  # the first caller whose commands have not run
    cdef readonly bytes payload
    """The writes, as the log stores them; empty if there are none."""
    cdef readonly Py_ssize_t first_db
    cdef readonly Py_ssize_t last_db
    """The databases in which the payload begins and ends."""
    cdef readonly bytes begun_reply
    """If the last ``run`` stopped within a transaction, its replies so far, which the client has not got."""
    cdef readonly Py_ssize_t callers
    cdef readonly Py_ssize_t reads
    cdef readonly Py_ssize_t writes
    cdef readonly object arrived_ns
    cdef readonly object ordered_ns
    cdef readonly list counts
    """(spec number, count) pairs for the commands that have run."""
    cdef readonly list answers
    """The replies of the writes that have run, as ``SpecTable.answers`` returns them."""

    def __dealloc__(self):
        free(self._commands.content)
        free(self._writes.content)
        free(self._ends)

    cdef int _add(self, Transport transport, const char* text, Py_ssize_t size) except -1:
        if self.callers == self._room:
            self._room = 2 * self._room + 64
            ends = <Py_ssize_t*>realloc(self._ends, self._room * sizeof(Py_ssize_t))
            if ends == NULL:
                raise MemoryError
            self._ends = ends
        put(&self._commands, text, size)
        self._ends[self.callers] = self._commands.size
        self.callers += 1
        self._transports.append(transport)
        transport._waiting += 1
        transport._poll_number = self._front._poll_number
        return 0

    cdef int _select(self, Py_ssize_t db) except -1:
        if not self._writes.size:
            self.first_db = db
        elif db != self.last_db:
            put_select(&self._writes, db)
        self.last_db = db
        return 0

    cdef int _log(self, Transport transport, const char* at, const char* end, bint needs_rewriting) except -1:
        """Add the writes among a client's commands to the payload."""
        self._select(transport._db)
        if needs_rewriting:
            return put_writes(&self._writes, at, end, &self._front._bounds)
        return put(&self._writes, at, end - at)

    cdef int _add_pop(self, Transport transport, const char* at, const Command* command) except -1:
        cdef Pop pop = Pop.__new__(Pop)
        self._select(transport._db)
        cdef size_t start = self._writes.size
        pop.name, pop.begun = self._front._begin_pop()
        put_wait(&self._writes, at, command, self._front._last_names[command.spec], pop.name)
        pop.text = self._writes.content[start : self._writes.size]
        pop.transport, pop.is_read = transport, not command.is_write
        self._add(transport, at, command.end - at)
        self._transports[self.callers - 1] = transport._pop = pop
        self.writes += 1
        return 0

    cdef int _close(self, object arrived_ns, object ordered_ns) except -1:
        """Finish the batch."""
        self.arrived_ns, self.ordered_ns = arrived_ns, ordered_ns
        self.payload = PyBytes_FromStringAndSize(self._writes.content, self._writes.size)
        return 0

    @property
    def has_run(self) -> bool:
        """Whether the commands of all clients in the batch have been processed."""
        return self._next == self.callers

    def run(self, databases: list, wall_clock_ms: int, until_ns: int) -> tuple[list, list]:
        """Run the commands and buffer the replies; short replies are sent by the next ``Front.flush``.

        Return the commands that need the general path after all, as (session, RESP bytes), and the sessions that
        counted this batch as pending. A batch with writes stops at the first such commands, because they precede later
        clients' commands in the log; the caller runs them and calls this again. If there is a ``begun_reply``, the bytes
        begin within a transaction. From ``until_ns`` on, commands that may be slow need the general path, and a batch
        with writes soon stops between two clients.
        """
        cdef Front front = self._front
        cdef FastPath fast_path = front._fast_path
        cdef SpecTable calls = fast_path.calls
        cdef Transport transport
        cdef Py_ssize_t at = self._ends[self._next - 1] if self._next else 0, end, stopped
        cdef list rest = [], counted = []
        cdef Buffer* out
        cdef long long started_ns = 0
        front._databases = databases
        calls.until_ns = until_ns
        front._begin_fast_path(0, wall_clock_ms)
        try:
            while self._next < self.callers and not (rest and self.writes):
                if self._next % PREFETCHED_COMMANDS == 0:
                    prefetch_for_callers(front, self._transports, self._next, self._commands.content, self._ends)
                caller = self._transports[self._next]
                end = self._ends[self._next]
                self._next += 1
                if type(caller) is Pop:
                    if not run_pop(<Pop>caller, self._commands.content, at, end):
                        rest.append(((<Pop>caller).caller, (<Pop>caller).text))
                    at = end
                    continue
                transport = <Transport>caller
                stopped = at
                if transport._follows_calls and transport._server != CONNECTION:
                    if not transport._session.flush_for_front():
                        transport._server = CONNECTION
                if transport._server != CONNECTION:
                    front._turn_to(transport)
                    # The writes of a disconnected client are in the log and must still run; discard the replies.
                    out = &front._discarded if transport._phase == CLOSED else &transport._out
                    if transport._part is not None:
                        started_ns = now_ns()
                    try:
                        stopped = front._run(self._commands.content, at, end, out, transport._protocol, None)
                    except MemoryError as error:
                        if self.writes:
                            raise  # it is unknown which writes were applied, so this state must not be used
                        transport._session.reply_failed(error)
                        stopped = end
                    if transport._part is not None:
                        transport._part.work_ns += now_ns() - started_ns
                    front._discarded.size = 0
                    front._answered(transport)
                    if stopped < end and transport._read_may_block and wait_after_read(transport, NULL, NULL):
                        stopped = end
                if stopped < end:
                    # Once the Connection produces one reply it must produce all later ones, to keep their order.
                    transport._server = CONNECTION
                    rest.append((transport._session, self._commands.content[stopped:end]))
                front._leave_batch(transport, counted)
                at = end
                if self.writes and self._next % CALLERS_TIMED == 0 and calls.is_overdue():
                    break
        finally:
            fast_path.finish()
            self.begun_reply, fast_path.begun_reply = fast_path.begun_reply or b"", None
            self.counts = taken(&fast_path.ran)
            self.answers = calls.answers() if self.writes else []
        if self._next == self.callers:
            self._transports = []
        return rest, counted

    def unfold(self) -> list[tuple[object, bytes]]:
        """Dissolve the batch into (session, RESP bytes) for each client.

        Each item now counts as pending in its session.
        """
        cdef Transport transport
        cdef Py_ssize_t place, at = 0
        cdef list calls = []
        cdef Pop pop
        assert self._next == 0, "a batch that has begun to run is handed back"
        for place in range(self.callers):
            caller = self._transports[place]
            if type(caller) is Pop:
                pop = <Pop>caller
                if pop.caller is None:
                    hand_over_pop(pop.transport)
                pop.caller.add_pending()
                calls.append((pop.caller, pop.text))
                at = self._ends[place]
                continue
            transport = <Transport>caller
            if transport._read_may_block and transport._phase == OPEN and not transport._counted_pending:
                # As an ordinary call it could not block.
                put_back(transport, self._commands.content[at : self._ends[place]])
                self._front._leave_batch(transport, [])
                at = self._ends[place]
                continue
            self._front._count_as_pending(transport)
            transport._waiting -= 1
            transport._counted_pending -= 1
            transport._use_connection()
            if not transport._waiting:
                transport._waits_for_round = transport._read_may_block = False
            if transport._is_held:
                self._front._resume(transport)
            calls.append((transport._session, self._commands.content[at : self._ends[place]]))
            at = self._ends[place]
        self._transports = []
        return calls
