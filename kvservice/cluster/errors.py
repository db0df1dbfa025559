"""The errors of cluster administration, in addition to those of kvservice.errors.

Tree::

    RequestError
    ├── UnknownMember        no member has this name
    ├── ChangeRefused        the change is not valid for the current configuration
    ├── NotCaughtUp          a learner is too far behind to be promoted
    ├── RepairRefused        a member that a repair or a comparison needs does not answer
    └── QuorumAtRisk         after the removal no majority would answer
    NotAppliedError
    ├── NotTheLeader         only the leader can do this; ``metadata`` has its name and address
    ├── TransferFailed       the target of a leadership transfer did not become leader
    ├── Removed              this node was removed from the cluster: use another node
    ├── Diverged             this node's data differs from that of the others: use another node
    └── ChangeInProgress     another membership change, or a leadership transfer, is in progress

Guarantees: as those of kvservice.errors; ``metadata`` go into the ErrorInfo of the status.
"""

# ruff: noqa: N818 -- named as the rest of the tree

from __future__ import annotations

from kvservice.errors import NotAppliedError, NotLeader, RequestError


class UnknownMember(RequestError):
    """No member has this name."""

    grpc_status = "NOT_FOUND"
    reason = "UNKNOWN_MEMBER"


class ChangeRefused(RequestError):
    """The change is not valid for the current configuration."""

    grpc_status = "FAILED_PRECONDITION"
    reason = "CHANGE_REFUSED"


class NotCaughtUp(RequestError):
    """The learner is too far behind to be promoted."""

    grpc_status = "FAILED_PRECONDITION"
    reason = "NOT_CAUGHT_UP"


class QuorumAtRisk(RequestError):
    """After the removal no majority of the members would answer."""

    grpc_status = "FAILED_PRECONDITION"
    reason = "QUORUM_AT_RISK"


class RepairRefused(RequestError):
    """A member that a repair or a comparison needs does not answer, or runs a version without them."""

    grpc_status = "FAILED_PRECONDITION"
    reason = "REPAIR_REFUSED"


class NotTheLeader(NotLeader):
    """Only the leader can do this, and this node is not the leader."""

    def __init__(self, leader: str, leader_grpc_address: str) -> None:
        where = f" at {leader_grpc_address}" if leader_grpc_address else ""
        super().__init__(
            f"ask the leader, {leader}{where}"
            if leader
            else "this node does not lead, and knows no leader; nothing was changed"
        )
        self.metadata = {"leader": leader, "leader_grpc_address": leader_grpc_address}


class Removed(NotAppliedError):
    """This node was removed from the cluster."""

    resp_prefix = "CLUSTERDOWN"
    reason = "REMOVED"
    closes_connection = True
    default_text = "This node was removed from the cluster; connect to a member"


class Diverged(NotAppliedError):
    """This node's data differs from that of the other members, so it refuses clients until it is repaired."""

    resp_prefix = "CLUSTERDOWN"
    reason = "DIVERGED"
    default_text = "This node's data has diverged from the cluster's; use another node until it is repaired"


class TransferFailed(NotAppliedError):
    """The target of a leadership transfer did not become leader."""

    reason = "TRANSFER_FAILED"


class ChangeInProgress(NotAppliedError):
    """Another membership change, or a leadership transfer, is in progress."""

    reason = "CHANGE_IN_PROGRESS"
    default_text = "another membership change is in progress; try again"
