# Commands of many clients that wait together for a log entry or a ReadIndex round. Included by front.pyx.

cdef class CommandBatch:
    """Fast-path commands of many clients that run together, in arrival order."""

    cdef Front _front
    cdef Buffer _commands
    cdef list _transports
    cdef Py_ssize_t* _ends
    cdef Py_ssize_t _room
    cdef Py_ssize_t _next  # the first caller whose commands have not run
    cdef readonly bytes payload
    """The writes, as the log stores them; empty if there are none."""
    cdef readonly Py_ssize_t callers
    cdef readonly Py_ssize_t reads
    cdef readonly Py_ssize_t writes
    cdef readonly object arrived_ns
    cdef readonly list counts
    """(spec number, count) pairs for the commands that have run."""
    cdef readonly list answers
    """The replies of the writes that have run, except for SETs without options."""

    def __dealloc__(self):
        free(self._commands.content)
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

    cdef int _close(self, object arrived_ns) except -1:
        """Finish the batch by building the log payload from its writes."""
        cdef Buffer writes
        cdef Command command
        cdef const char* at = self._commands.content
        cdef const char* end = at + self._commands.size
        self.arrived_ns = arrived_ns
        if self.writes and not self.reads:
            self.payload = PyBytes_FromStringAndSize(at, end - at)
            return 0
        self.payload = b""
        if not self.writes:
            return 0
        writes.content = NULL
        writes.size = writes.room = 0
        try:
            while at < end:
                cut(at, end, &self._front._bounds, &command)
                if command.is_write:
                    put(&writes, at, command.end - at)
                at = command.end
            self.payload = PyBytes_FromStringAndSize(writes.content, writes.size)
        finally:
            free(writes.content)
        return 0

    @property
    def has_run(self) -> bool:
        """Whether the commands of all clients in the batch have been processed."""
        return self._next == self.callers

    def run(self, db, now_ms: int, stamp_ms: int, wall_clock_ms: int) -> tuple[list, list]:
        """Run the commands and buffer the replies; short replies are sent by the next ``Front.flush``.

        Return the commands that need the general path after all, as (session, RESP bytes), and the sessions that
        counted this batch as pending. A batch with writes stops at the first such commands, because they precede later
        clients' commands in the log; the caller runs them and calls this again.
        """
        cdef Front front = self._front
        cdef FastPath fast_path = front._fast_path
        cdef Transport transport
        cdef Py_ssize_t at = self._ends[self._next - 1] if self._next else 0, end, stopped
        cdef list rest = [], counted = []
        cdef Buffer* out
        fast_path.begin(db, now_ms, stamp_ms, wall_clock_ms)
        try:
            while self._next < self.callers and not (rest and self.writes):
                transport = self._transports[self._next]
                end = self._ends[self._next]
                self._next += 1
                stopped = at
                if not transport._batches_use_connection:
                    if fast_path.calls is not None:
                        fast_path.calls.session = transport._session
                    # The writes of a disconnected client are in the log and must still run; discard the replies.
                    out = &front._discarded if transport._is_closed else &transport._out
                    try:
                        stopped = front._run(self._commands.content, at, end, out, transport._protocol, False, None)
                    except MemoryError as error:
                        if self.writes:
                            raise  # it is unknown which writes were applied, so this state must not be used
                        transport._session.reply_failed(error)
                        stopped = end
                    front._discarded.size = 0
                    front._answered(transport)
                if stopped < end:
                    # Once the Connection produces one reply it must produce all later ones, to keep their order.
                    transport._uses_connection = transport._batches_use_connection = True
                    rest.append((transport._session, self._commands.content[stopped:end]))
                self._remove_from_batch(transport, counted)
                at = end
        finally:
            front._finish_fast_path()
            self.counts = taken(&front._run_here)
            self.answers = fast_path.calls.answers() if self.writes and fast_path.calls is not None else []
        if self._next == self.callers:
            self._transports = []
        return rest, counted

    cdef int _remove_from_batch(self, Transport transport, list counted) except -1:
        transport._waiting -= 1
        if transport._waiting < transport._counted_pending:
            transport._counted_pending -= 1
            counted.append(transport._session)
        if not transport._waiting:
            transport._waits_for_round = False
        if transport._is_held and transport._waiting < WAITING_MAX // 2 and not transport._waits_for_round:
            self._front._resume(transport)
        return 0

    def unfold(self) -> list[tuple[object, bytes]]:
        """Dissolve the batch into (session, RESP bytes) for each client.

        Each item now counts as pending in its session.
        """
        cdef Transport transport
        cdef Py_ssize_t place, at = 0
        cdef list calls = []
        for place in range(self.callers):
            transport = self._transports[place]
            self._front._count_as_pending(transport)
            transport._waiting -= 1
            transport._counted_pending -= 1
            transport._uses_connection = True
            if not transport._waiting:
                transport._waits_for_round = False
            if transport._is_held:
                self._front._resume(transport)
            calls.append((transport._session, self._commands.content[at : self._ends[place]]))
            at = self._ends[place]
        self._transports = []
        return calls
