"""Every error that a client can get, sorted by what the client may conclude.

Tree::

    RedanError
    ├── RequestError            the same request fails again
    │   ├── WrongType           the key holds a value of another type
    │   ├── DamagedValue        the string at the key is a corrupt HyperLogLog
    │   ├── NoAuthentication    the connection has not authenticated yet
    │   ├── WrongPassword       user name or password do not match
    │   ├── NoPermission        this user may not do this
    │   ├── UnknownProtocol     HELLO with a version that is not 2 or 3
    │   ├── BusyKey             the target key exists
    │   ├── GroupExists         the stream has a group of that name
    │   ├── SearchError         a wrong index, definition or query
    │   ├── NoGroup             no stream at the key, or no group of that name
    │   ├── TransactionAborted  EXEC of a transaction that was discarded
    │   ├── LeaseNotFound       the lease has ended, or never existed
    │   ├── LeaseFull           the lease has the maximum number of keys or locks
    │   ├── CrossSlot           with shards, the keys are in different slots
    │   ├── NotWithShards       a cluster with shards does not support the command in this form
    │   ├── PlanRefused         the plan of the shards cannot be changed in this way now
    │   ├── ReadOnly            an import follows a server, and no other client may write
    │   ├── ImportRefused       the request does not fit the running import
    │   ├── LogTimeAhead        an absolute time lies between the clocks and the log's time
    │   ├── TimeKept            the log's time cannot be set back now
    │   └── ScriptMissing       no script with this digest
    ├── NotAppliedError         nothing was done, nothing will happen later: a retry is safe
    │   ├── NotLeader           another node is the leader; the hint names it
    │   ├── Moved               another shard owns the slot
    │   ├── NotMaster           the cluster port of a follower sends writes to the leader
    │   ├── NoLeader            an election is under way
    │   │   └── CutOff          for some seconds
    │   ├── Loading             the node is loading its data
    │   ├── ShardUnreachable    the shard that is needed cannot be reached, or has no plan
    │   ├── ShuttingDown        the node is shutting down
    │   ├── Overloaded          a bound on queued work is reached
    │   ├── OutOfMemory         maxmemory is reached and nothing may be evicted, or the disks are full
    │   │   └── NoMemoryForReply    a read was refused or stopped, because the node has too little memory for it
    │   ├── NoRoomForRetries    the replies that are held for retries fill their room
    │   ├── RepliesTooLarge     a read was not run, because earlier replies were too large
    │   ├── Unblocked           CLIENT UNBLOCK has ended a wait
    │   ├── WrongCluster        the request names another cluster than this node's
    │   ├── EarlierCommandFailed    an earlier command of the ordered pipeline has to be sent again first
    │   ├── DeadlinePassed      the caller has given up, or is about to
    │   └── NewerVersionNeeded  not every member of the cluster could read the command
    └── OutcomeUnknownError     may or may not be applied; clients must not retry automatically
        ├── ReplyTooLarge       a read's reply fits into no message, or the node would die of keeping a reply
        ├── RequestIdExpired    a retry was not run, because its first attempt may have been applied and forgotten
        ├── OutOfOrder          a command of an ordered pipeline has run before an earlier one, or after a later one
        ├── CommitTimeout       not committed before the deadline
        └── LeadershipLost      leadership moved while the write was in flight

Guarantees: every class carries the RESP prefix, the gRPC status name and the ``ErrorInfo`` reason of its case, and
texts are those of Redis where Redis has the case. ``StorageError`` (persistence) is not here: it stops the node.
Reference: the Redis error prefixes that clients act upon; google.rpc.Code.
"""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType
from typing import ClassVar


class RedanError(Exception):
    """Base of all errors that are answered to a client; ``text`` is the message after the prefix."""

    resp_prefix: ClassVar[str] = "ERR"
    grpc_status: ClassVar[str] = "UNKNOWN"
    reason: ClassVar[str] = "UNSPECIFIED"
    default_text: ClassVar[str] = ""
    closes_connection: ClassVar[bool] = False
    """Whether a Redis connection is closed after this reply, because only another node can serve the client."""
    metadata: Mapping[str, str] = MappingProxyType({})
    """Further metadata for gRPC's ``ErrorInfo``, such as the leader's address."""

    def __init__(self, text: str = "") -> None:
        self.text = text or self.default_text
        super().__init__(self.text)

    @property
    def line(self) -> str:
        """Return the RESP error line without the leading dash: prefix, blank, text; a script's may be one word."""
        return f"{self.resp_prefix} {self.text}" if self.text else self.resp_prefix


class RequestError(RedanError):
    """The request itself is wrong: the same request fails again."""

    grpc_status = "INVALID_ARGUMENT"
    reason = "INVALID_REQUEST"


class SearchError(RequestError):
    """An error of a search command. Programs match these texts, which have no ``ERR`` in Redis."""

    reason = "SEARCH_FAILED"

    @property
    def line(self) -> str:
        """The text alone."""
        return self.text


class WrongType(RequestError):
    """The key holds a value of another type."""

    resp_prefix = "WRONGTYPE"
    grpc_status = "FAILED_PRECONDITION"
    reason = "WRONG_TYPE"
    default_text = "Operation against a key holding the wrong kind of value"


class DamagedValue(RequestError):
    """The string at the key is a corrupt HyperLogLog."""

    resp_prefix = "INVALIDOBJ"
    grpc_status = "FAILED_PRECONDITION"
    reason = "DAMAGED_VALUE"
    default_text = "Corrupted HLL object detected"


class NoAuthentication(RequestError):
    """The connection has not authenticated yet."""

    resp_prefix = "NOAUTH"
    grpc_status = "UNAUTHENTICATED"
    reason = "AUTHENTICATION_REQUIRED"
    default_text = "Authentication required."


class WrongPassword(RequestError):
    """User name or password do not match."""

    resp_prefix = "WRONGPASS"
    grpc_status = "UNAUTHENTICATED"
    reason = "WRONG_PASSWORD"
    default_text = "invalid username-password pair or user is disabled."
    delay_seconds = 0.0
    """How long to delay the reply, because the client has failed before."""


class NoPermission(RequestError):
    """This user may not do this."""

    resp_prefix = "NOPERM"
    grpc_status = "PERMISSION_DENIED"
    reason = "PERMISSION_DENIED"


class UnknownProtocol(RequestError):
    """HELLO asked for a protocol version that is not 2 or 3."""

    resp_prefix = "NOPROTO"
    grpc_status = "INVALID_ARGUMENT"
    reason = "UNKNOWN_PROTOCOL"
    default_text = "unsupported protocol version"


class BusyKey(RequestError):
    """The target key exists already."""

    resp_prefix = "BUSYKEY"
    grpc_status = "ALREADY_EXISTS"
    reason = "KEY_EXISTS"
    default_text = "Target key name already exists."


class GroupExists(RequestError):
    """The stream has a group of that name already."""

    resp_prefix = "BUSYGROUP"
    grpc_status = "ALREADY_EXISTS"
    reason = "GROUP_EXISTS"
    default_text = "Consumer Group name already exists"


class NoGroup(RequestError):
    """There is no stream at the key, or it has no group of that name."""

    resp_prefix = "NOGROUP"
    grpc_status = "NOT_FOUND"
    reason = "NO_GROUP"


class TransactionAborted(RequestError):
    """The transaction was discarded, and none of its commands ran."""

    resp_prefix = "EXECABORT"
    grpc_status = "FAILED_PRECONDITION"
    reason = "TRANSACTION_ABORTED"
    default_text = "Transaction discarded because of previous errors."

    @classmethod
    def because_of(cls, error: RedanError) -> TransactionAborted:
        """Return Redis's error for an EXEC that is itself refused."""
        forget_frames(error)
        return cls(f"Transaction discarded because of: {error.line.removeprefix('ERR ')}")


class LeaseNotFound(RequestError):
    """The lease has ended, or never existed."""

    grpc_status = "NOT_FOUND"
    reason = "LEASE_NOT_FOUND"
    default_text = "there is no such lease: it has ended, and with it its keys and locks"


class LeaseFull(RequestError):
    """The lease has the maximum number of keys or locks."""

    grpc_status = "FAILED_PRECONDITION"
    reason = "LEASE_FULL"


class ScriptMissing(RequestError):
    """No script with this digest is known."""

    resp_prefix = "NOSCRIPT"
    grpc_status = "NOT_FOUND"
    reason = "NO_SCRIPT"
    default_text = "No matching script. Please use EVAL."


class ScriptStopped(RequestError):
    """The script was stopped from outside, and none of its writes took effect."""

    reason = "SCRIPT_STOPPED"
    default_text = "the script was stopped; nothing of it was done"

    @classmethod
    def because(cls, reason: str | RedanError) -> ScriptStopped:
        """Return the error that says what stopped the script, with the prefix of an error that did."""
        if isinstance(reason, str):
            return cls(reason)
        error = cls(reason.text)
        error.__dict__["resp_prefix"] = reason.resp_prefix
        return error


class CrossSlot(RequestError):
    """With shards, the keys of one command or transaction are in different slots."""

    resp_prefix = "CROSSSLOT"
    reason = "CROSS_SLOT"
    default_text = "Keys in request don't hash to the same slot; give them one hash tag, as in {user:1}:cart"


class NotWithShards(RequestError):
    """A cluster with shards does not support the command in this form, or not while slots are moving."""

    grpc_status = "FAILED_PRECONDITION"
    reason = "NOT_WITH_SHARDS"


class PlanRefused(RequestError):
    """The shards are not in a state that allows this change of their plan."""

    grpc_status = "FAILED_PRECONDITION"
    reason = "PLAN_REFUSED"


class ReadOnly(RequestError):
    """An import follows a server, and no other client may write until it ends."""

    resp_prefix = "READONLY"
    grpc_status = "FAILED_PRECONDITION"
    reason = "READ_ONLY"
    default_text = "You can't write against a read only replica. `redan import` is following a server."


class ImportRefused(RequestError):
    """Another import is running, this one has ended, or the cluster is not empty."""

    grpc_status = "FAILED_PRECONDITION"
    reason = "IMPORT_REFUSED"


class LogTimeAhead(RequestError):
    """An absolute time lies between the clocks and the cluster's time, which is far ahead of them."""

    grpc_status = "FAILED_PRECONDITION"
    reason = "LOG_TIME_AHEAD"


class TimeKept(RequestError):
    """The cluster's time cannot be set back, because the clocks disagree or slots are moving."""

    grpc_status = "FAILED_PRECONDITION"
    reason = "TIME_KEPT"


class NotAppliedError(RedanError):
    """Nothing was done and nothing will happen later: a retry is safe."""

    resp_prefix = "TRYAGAIN"
    grpc_status = "UNAVAILABLE"
    reason = "NOT_APPLIED"


class NotLeader(NotAppliedError):
    """Another node is the leader."""

    resp_prefix = "MOVED"
    grpc_status = "FAILED_PRECONDITION"
    reason = "NOT_LEADER"


class Moved(NotAppliedError):
    """Another shard owns the slot. The state machine knows only the slot; the client's node finds out which shard."""

    resp_prefix = "MOVED"
    grpc_status = "FAILED_PRECONDITION"
    reason = "WRONG_SHARD"

    @property
    def slot(self) -> int:
        """The slot, with which the text begins."""
        return int(self.text.partition(" ")[0])


class NotMaster(NotAppliedError):
    """A Redis Cluster client has sent a write to the cluster port of a follower."""

    resp_prefix = "MOVED"
    grpc_status = "UNAVAILABLE"
    reason = "NOT_MASTER"


class NoLeader(NotAppliedError):
    """No leader is known: an election is under way."""

    resp_prefix = "CLUSTERDOWN"
    grpc_status = "UNAVAILABLE"
    reason = "NO_LEADER"
    default_text = "The cluster has no leader"


class CutOff(NoLeader):
    """For some seconds this node has known no leader, or has been behind it. Other nodes may serve."""

    closes_connection = True
    default_text = "The cluster has no leader, or this node is cut off from it; connect to another node"


class WritesStalled(NoLeader):
    """The leader has committed nothing for some seconds. Clients handle that like an election."""

    default_text = "No majority of the nodes can store writes; `redan ctl status` shows why"


class ShardUnreachable(NotAppliedError):
    """The shard that is needed cannot be reached, or does not know yet which slots it owns."""

    resp_prefix = "CLUSTERDOWN"
    grpc_status = "UNAVAILABLE"
    reason = "SHARD_UNREACHABLE"
    default_text = "A shard cannot be reached"


class Loading(NotAppliedError):
    """The node is loading a snapshot or replaying its log."""

    resp_prefix = "LOADING"
    grpc_status = "UNAVAILABLE"
    reason = "LOADING"
    default_text = "Redis is loading the dataset in memory"


class Busy(NotAppliedError):
    """A long-running script is blocking commands."""

    resp_prefix = "BUSY"
    grpc_status = "UNAVAILABLE"
    reason = "BUSY"
    default_text = "Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE."


class ShuttingDown(NotAppliedError):
    """The node is shutting down and accepts no new work."""

    resp_prefix = "CLUSTERDOWN"
    grpc_status = "UNAVAILABLE"
    reason = "SHUTTING_DOWN"
    default_text = "The node is shutting down"


class Overloaded(NotAppliedError):
    """A bound on queued work is reached."""

    resp_prefix = "TRYAGAIN"
    grpc_status = "RESOURCE_EXHAUSTED"
    reason = "OVERLOADED"
    default_text = "Too much work is queued, try again"


class RepliesTooLarge(NotAppliedError):
    """A read was not run, because earlier replies of the pipeline or transaction have used up the room."""

    resp_prefix = "ERR"
    grpc_status = "RESOURCE_EXHAUSTED"
    reason = "REPLIES_TOO_LARGE"
    default_text = (
        "the replies to the commands sent together exceed output_buffer_bytes_max or the node's free memory; "
        "ask for less at a time"
    )


class NoRoomForRetries(NotAppliedError):
    """A write with a request id would return data, and there is no room to hold that for a retry."""

    resp_prefix = "TRYAGAIN"
    grpc_status = "RESOURCE_EXHAUSTED"
    reason = "NO_ROOM_FOR_RETRIES"
    default_text = "the replies of the last 20 seconds, which are held for retries, fill their room; try again"


class OutOfMemory(NotAppliedError):
    """maxmemory is reached and nothing may be evicted, or the disks are full."""

    resp_prefix = "OOM"
    grpc_status = "RESOURCE_EXHAUSTED"
    reason = "OUT_OF_MEMORY"
    default_text = "command not allowed when used memory > 'maxmemory'."


class NoMemoryForReply(OutOfMemory):
    """A read was refused or stopped, because the node has too little memory for it."""

    default_text = "the node has too little free memory for the reply (process-memory-max); ask for less at a time"


class Unblocked(NotAppliedError):
    """CLIENT UNBLOCK ended the blocking command before it got any data."""

    resp_prefix = "UNBLOCKED"
    grpc_status = "CANCELLED"
    reason = "UNBLOCKED"
    default_text = "client unblocked via CLIENT UNBLOCK"


class WrongCluster(NotAppliedError):
    """The request names another cluster than this node's, or the node is in no cluster yet."""

    grpc_status = "FAILED_PRECONDITION"
    reason = "WRONG_CLUSTER"
    default_text = "this node does not belong to the cluster that the request names (redan-cluster-id)"


class EarlierCommandFailed(NotAppliedError):
    """An earlier command of the ordered pipeline has failed. Send all from that one on again, on a new stream."""

    reason = "EARLIER_COMMAND_FAILED"
    default_text = "not run, because an earlier command has failed"


class DeadlinePassed(NotAppliedError):
    """The caller's deadline has passed, or is about to, and nothing was done."""

    grpc_status = "DEADLINE_EXCEEDED"
    reason = "DEADLINE_PASSED"
    default_text = "the deadline passed before anything was done"


class NewerVersionNeeded(NotAppliedError):
    """A member of the cluster runs a version that could not read the command in the log."""

    resp_prefix = "ERR"
    grpc_status = "FAILED_PRECONDITION"
    reason = "NEWER_VERSION_NEEDED"
    default_text = "every member of the cluster has to run a newer version first"


class OutcomeUnknownError(RedanError):
    """The write may or may not be applied."""

    resp_prefix = "UNKNOWN"
    grpc_status = "ABORTED"
    reason = "OUTCOME_UNKNOWN"


class ReplyTooLarge(OutcomeUnknownError):
    """The command ran, and its reply is gone: the node would have died of keeping it, or a read's fits no message."""

    grpc_status = "RESOURCE_EXHAUSTED"
    reason = "REPLY_TOO_LARGE"
    default_text = "the command was executed, but the node has no memory left for its reply (process-memory-max)"


class RequestIdExpired(OutcomeUnknownError):
    """A retry was not run, because its first attempt may have been applied and forgotten. Do not send it again."""

    grpc_status = "FAILED_PRECONDITION"
    reason = "REQUEST_ID_EXPIRED"
    default_text = "outcome: the cluster cannot tell whether the first attempt was applied, so the retry was not run"


class OutOfOrder(OutcomeUnknownError):
    """The commands of an ordered pipeline may not have run in order. Do not send them again."""

    grpc_status = "FAILED_PRECONDITION"
    reason = "OUT_OF_ORDER"


class CommitTimeout(OutcomeUnknownError):
    """The write was not committed before the deadline."""

    grpc_status = "DEADLINE_EXCEEDED"
    reason = "COMMIT_TIMEOUT"
    default_text = "outcome: the write was not committed in time and may still be applied"


class LeadershipLost(OutcomeUnknownError):
    """Leadership moved while the write was in flight."""

    reason = "LEADERSHIP_LOST"
    default_text = "outcome: leadership moved while the write was in flight, and it may have been applied"


def forget_frames(exception: BaseException | None) -> None:
    """Drop the tracebacks of a handled exception and of those that led to it.

    Their frames hold a command's arguments and replies, and often the exception itself. That cycle would keep large
    values until the next garbage collection, which counts objects and not bytes.
    """
    while exception is not None:
        exception.__traceback__ = None
        exception = exception.__context__
