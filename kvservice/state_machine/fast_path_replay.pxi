# Applies the commands of a log entry for which no client waits here. Included by fast_path.pyx.

cdef enum:
    # A command with more arguments is left to Python, whose parser pauses.
    REPLAYED_ARGUMENTS_MAX = 1024
    # Input between two chances to pause, as in protocol/payload.
    PIECE_BYTES = 16 * 1024
    PREFETCHED_KEY_BYTES_MAX = 256


cdef class Replayer:
    """The compiled counterpart of ``Machine._replay_in_python``."""

    cdef object _machine
    cdef object _run_in_python
    cdef SpecTable _calls
    cdef dict _known  # LoggedCommand by name
    cdef bytes _name  # of the command that was parsed last
    cdef bytearray _owned  # ``SpecTable.usable_slots``, which only a command without keys replaces

    def __init__(self, machine, run_in_python):
        # run_in_python(db, commands): applies commands of any kind, and returns the database selected last.
        self._machine = machine
        self._run_in_python = run_in_python
        self._calls = SpecTable(machine, [], None)
        self._known = {}
        self._name = b""

    def run(self, bytes payload, Py_ssize_t start, db) -> tuple[int, int]:
        """Apply the commands from offset ``start``; return the offset of the first one left, and the database."""
        cdef const char* first = PyBytes_AS_STRING(payload)
        cdef const char* at = first + start
        cdef const char* end = first + PyBytes_GET_SIZE(payload)
        cdef const char* paused_at = at
        cdef list commands, args
        machine = self._machine
        cdef bint is_corrected = machine.tables.level >= BLOCKED_CLIENTS_HAVE_ONE_ORDER
        self._owned = self._calls.usable_slots()
        self._calls.until_ns = machine.slice_until_ns
        budget = machine.replies
        left, budget.left = budget.left, NO_CLIENT
        database = machine.databases[db]
        try:
            while at < end:
                if at - paused_at >= PIECE_BYTES:
                    paused_at = at
                    pause()
                if not is_corrected:
                    if db or not self._run_released_set(database, &at, end):
                        break
                    continue
                commands = self._next_commands(database, &at, end)
                if not commands:
                    break
                for args in commands:
                    if not self._run(database, args):
                        db = self._run_in_python(db, [args])
                        database = machine.databases[db]
                        self._owned = self._calls.usable_slots()
        finally:
            budget.left = left
        self._add_to_digest()
        return at - first, db

    cdef list _next_commands(self, object database, const char** place, const char* end):
        """Parse a few commands and advance ``place``. Prefetch the first argument of each, which is usually a key."""
        cdef Text[GROUP] keys
        cdef const char* start = place[0]
        cdef list commands = [], args
        cdef Py_ssize_t key_count = 0
        while place[0] < end and place[0] - start < PIECE_BYTES and len(commands) < GROUP:
            args = _arguments_at(place, end, self._name)
            if args is None:
                break
            commands.append(args)
            self._name = <bytes>args[0]
            # An import's first argument can have megabytes.
            if len(args) > 1 and PyBytes_GET_SIZE(args[1]) <= PREFETCHED_KEY_BYTES_MAX:
                keys[key_count] = Text(PyBytes_AS_STRING(args[1]), PyBytes_GET_SIZE(args[1]))
                key_count += 1
        _prefetch(database, keys, key_count)
        return commands

    cdef bint _run_released_set(self, object database, const char** place, const char* end) except -1:
        """Apply a SET without options below BLOCKED_CLIENTS_HAVE_ONE_ORDER, and advance ``place``; False for others.

        In those releases, only the leading SETs of database 0 ran here, and no blocked client was served after them.
        """
        cdef const char* at = place[0]
        cdef list args = _arguments_at(&at, end, self._name)
        if args is None or len(args) != 3 or args[0].upper() != b"SET":
            return False
        cdef LoggedCommand known = self._simple(args)
        if self._owned is not None and self._owned_slot(known, args) == NO_SLOT:
            return False
        if database.blocked_clients is None:
            self._apply(database, known, args)
        else:
            with reported_as_released(database, args[1]):
                self._apply(database, known, args)
        place[0] = at
        return True

    cdef bint _run(self, object database, list args) except -1:
        """Apply a command; False, with nothing changed, if it is left to Python."""
        cdef LoggedCommand known = self._simple(args)
        cdef LoggedCommand keyed = known
        cdef list keyed_args = args
        if known is None and len(args) > 2 and args[0] in (b"REDAN.ONCE.GROWING", b"REDAN.ONCE"):
            # The wrapper of a request id runs its command through ``Machine.call``. Only its slot is checked here.
            known = self._known.get(args[0])
            if self._owned is not None:
                keyed_args = args[2:]
                keyed = self._simple(keyed_args)
        if known is not None:
            if self._owned is not None and (keyed is None or self._owned_slot(keyed, keyed_args) == NO_SLOT):
                return False
            self._apply(database, known, args)
            if not known.first_key:
                self._owned = self._calls.usable_slots()
        elif not self._transact(database, args):
            return False
        if self._calls._ready:
            self._calls._ready_keys.serve()
        return True

    cdef bint _transact(self, object database, list args) except -1:
        """Apply a REDAN.EXEC that ends no watch and holds only simple commands; False for any other command."""
        cdef Py_ssize_t at = 2, after
        cdef int slot = NO_SLOT, found
        cdef list inside = [], one
        cdef LoggedCommand known
        if args[0] not in (b"REDAN.EXEC.GROWING", b"REDAN.EXEC") or len(args) < 2 or args[1]:
            return False
        while at < len(args):
            after = at + 1 + compact(args[at])
            one = args[at + 1 : after]
            known = self._simple(one) if one else None
            if known is None:
                return False
            if self._owned is not None:
                found = self._owned_slot(known, one)
                if found == NO_SLOT or (slot != NO_SLOT and found != slot):
                    return False
                slot = found
            inside.append((known, one))
            at = after
        ready_keys = self._calls._ready_keys
        ready_keys.depth += 1
        try:
            for known, one in inside:
                self._apply(database, known, one)
        finally:
            ready_keys.depth -= 1
        self._owned = self._calls.usable_slots()
        return True

    cdef int _owned_slot(self, LoggedCommand known, list args) except -2:
        """Return the slot of a command's keys; NO_SLOT if state_machine/slot_check has to decide whether it runs."""
        cdef Py_ssize_t at = known.first_key
        cdef Py_ssize_t last = known.last_key if known.last_key >= 0 else len(args) + known.last_key
        cdef int slot = NO_SLOT, found
        while 0 < at <= last and at < len(args):
            found = slot_at(PyBytes_AS_STRING(args[at]), PyBytes_GET_SIZE(args[at]))
            if slot != NO_SLOT and found != slot:
                return NO_SLOT
            slot = found
            at += known.key_step
        return slot if slot != NO_SLOT and PyByteArray_AS_STRING(self._owned)[slot] else NO_SLOT

    cdef int _apply(self, object database, LoggedCommand known, list args) except -1:
        if known.is_skipped:
            return 0
        if not known.spec.is_quick and self._calls.is_overdue():
            pause()
            self._calls.until_ns = self._machine.slice_until_ns
        self._calls._context.db = database
        reply = self._calls.call(&known.spec, args)
        if reply is NotImplemented:
            raise AssertionError(f"{args[0]!r} asks for a log entry while one is applied")
        if self._calls._answers and reply is not None:
            # The reply may be large, so it is not kept until the end of the entry.
            self._add_to_digest()
            if isinstance(reply, list) and self._machine.replies.expects_long:
                self._machine.discard_long_reply(<object>known.spec.command, reply)
        return 0

    cdef int _add_to_digest(self) except -1:
        if self._calls._answers or self._calls._sum:
            self._machine.digests.answered(self._calls.answers())
        return 0

    cdef LoggedCommand _simple(self, list args):
        """Return what is known about a command that needs only a call of its function; None for any other."""
        name = args[0]
        cdef LoggedCommand known = self._known.get(name)
        if known is None:
            found = self._machine.table.find_any(name)
            if found is None:
                return None
            known = LoggedCommand(found)
            # Mixed case has too many spellings to keep them all.
            if name.isupper() or name.islower():
                self._known[name] = known
        return known if known.is_simple and known.spec.count_min <= len(args) <= known.spec.count_max else None


cdef Py_ssize_t _count_at(const char** place, const char* end) noexcept:
    """Read the number of a command's arguments and advance ``place``; 0 if it is not canonical, or too large."""
    cdef const char* at = place[0] + 1
    cdef Py_ssize_t count = 0
    if place[0][0] != c"*":
        return 0
    while at < end and c"0" <= at[0] <= c"9" and count <= REPLAYED_ARGUMENTS_MAX:
        count = 10 * count + at[0] - c"0"
        at += 1
    if count > REPLAYED_ARGUMENTS_MAX or end - at < 2 or at[0] != c"\r" or at[1] != c"\n":
        return 0
    place[0] = at + 2
    return count


cdef list _arguments_at(const char** place, const char* end, bytes last_name):
    """Parse a command and advance ``place``; None if it is not canonical RESP, or has too many arguments."""
    cdef const char* at = place[0]
    cdef const char* text
    cdef Py_ssize_t position, size, count = _count_at(&at, end)
    if not count:
        return None
    cdef list args = PyList_New(count)
    for position in range(count):
        if read_bulk(&at, end, INT64_MAX >> 8, &text, &size) != 1:
            return None
        # Commands often come in runs, and the last name's object knows its hash.
        if not position and size == len(last_name) and memcmp(text, PyBytes_AS_STRING(last_name), size) == 0:
            argument = last_name
        else:
            argument = PyBytes_FromStringAndSize(text, size)
        Py_INCREF(argument)
        PyList_SET_ITEM(args, position, argument)
    place[0] = at
    return args
