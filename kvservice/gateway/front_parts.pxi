# Counts the part of a client's pipeline that the front has in flight. Included by front.pyx.
# dispatch/limits/pipeline_parts has the rule and sizes the parts. It also divides what the Connection submits.

cdef enum:
    # The commands of the spec table, and then those of SCRIPT_NAMES.
    PART_SPECS_MAX = SPECS_MAX + 3


cdef class Part:
    """The state of a client that has sent a command without waiting for the previous reply."""

    cdef bytes shares  # by spec number, the fraction of a part that one command takes, as C floats
    cdef float[WAITING_MAX] submitted  # a ring of the fractions of the latest submissions
    cdef unsigned submissions
    cdef uint32_t[PART_SPECS_MAX] counts  # the commands since the client last had all its replies
    cdef long long work_ns  # how long those have run in compiled code, or in groups of scripts
    cdef long long session_work_before_ns  # ``Session.work_ns`` before them, which counts what they leave to Python
    cdef bint is_full  # whether further commands have had to wait for them

    cdef inline double share_of(self, int spec) noexcept:
        return (<const float*>PyBytes_AS_STRING(self.shares))[spec]

    cdef double share_of_command(self, const Command* command, const Specs* specs) noexcept:
        cdef Command inner
        cdef double share = self.share_of(command.spec)
        if command.kind != TRANSACTION:
            return share
        share += self.share_of(MULTI_SPEC)
        inner.end = command.text
        for _ in range(command.text_size):
            cut_again(inner.end, command.end, specs, &inner)
            share += self.share_of(inner.spec)
        return share

    cdef void count(self, const Command* command, const Specs* specs) noexcept:
        cdef Command inner
        self.counts[command.spec] += 1
        if command.kind != TRANSACTION:
            return
        self.counts[MULTI_SPEC] += 1
        inner.end = command.text
        for _ in range(command.text_size):
            cut_again(inner.end, command.end, specs, &inner)
            self.counts[inner.spec] += 1

    cdef double in_flight(self, int waiting) noexcept:
        """Return the fraction of the last ``waiting`` submissions. They are answered in order."""
        cdef double total = 0
        cdef unsigned back
        for back in range(min(<unsigned>waiting, self.submissions)):
            total += self.submitted[(self.submissions - 1 - back) % WAITING_MAX]
        return total

    cdef inline void note_submitted(self, double share) noexcept:
        self.submitted[self.submissions % WAITING_MAX] = <float>share
        self.submissions += 1

    cdef dict counted(self):
        """Return how many commands there were of each spec number."""
        return {spec: self.counts[spec] for spec in range(PART_SPECS_MAX) if self.counts[spec]}

    cdef void forget_counts(self) noexcept:
        memset(self.counts, 0, sizeof(self.counts))
        self.work_ns = 0
        self.is_full = False
