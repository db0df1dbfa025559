"""The administrative methods that are in the audit trail (node/audit). All other methods send audited commands."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from google.protobuf import text_format

from kvservice.grpc.backend import Backend
from kvservice.grpc.calls import CallContext, Response, UnaryCall
from kvservice.protocol.auditing import State


class AuditedMethod(NamedTuple):
    """How a method appears in the audit trail."""

    through: State = State.NONE
    """The state whose next change is its entry."""
    changes_members: bool = False
    applies: Callable[[Any], bool] = lambda _request: True
    shows_request: bool = True


AUDITED_METHODS: Final = {
    "AddMember": AuditedMethod(changes_members=True),
    "PromoteMember": AuditedMethod(changes_members=True),
    "RemoveMember": AuditedMethod(changes_members=True),
    "TransferLeadership": AuditedMethod(),
    "RepairMembers": AuditedMethod(),
    "SetTimeBack": AuditedMethod(State.TIME),
    "PrepareShards": AuditedMethod(State.SHARDS),
    "PlanShards": AuditedMethod(State.SHARDS, applies=lambda request: not request.dry_run),
    "ServeShard": AuditedMethod(),
    "AdoptPlan": AuditedMethod(State.SHARDS, applies=lambda request: bool(request.plan), shows_request=False),
}
SHOWN_BYTES_MAX: Final = 4096
"""A longer request is invalid, and slow to print."""


def with_audit(backend: Backend, name: str, call: UnaryCall) -> UnaryCall:
    """Return a method that leaves its event, or the method itself if it is not audited."""
    if (method := AUDITED_METHODS.get(name)) is None:
        return call

    async def run(request: Any, context: CallContext) -> Response:
        if not method.applies(request):
            return await call(request, context)
        is_shown = method.shows_request and request.ByteSize() <= SHOWN_BYTES_MAX
        text = text_format.MessageToString(request, as_one_line=True, print_unknown_fields=False) if is_shown else ""
        shown = text.replace('"', "").replace(": ", "=").encode().split()
        change = backend.this_node.audit.begin_call(backend.session(context), name, shown, method.through)
        before = backend.configuration_index
        try:
            response = await call(request, context)
        except BaseException as error:
            # This includes the cancellation when the client leaves, after which the change may still be made.
            change.end(error)
            raise
        if method.changes_members and backend.configuration_index != before:
            change.event.index = backend.configuration_index
        change.end(None, has_entry=True)
        return response

    return run
