"""``requirepass`` as clients see it: it belongs to the cluster (node/acl/required), or below level 8 to each node."""

from __future__ import annotations

from typing import Final

from kvservice.errors import NewerVersionNeeded
from kvservice.node.acl.required import Required
from kvservice.node.acl.users import DEFAULT
from kvservice.node.this_node import ThisNode
from replication.feature_level import LEVEL_8

NOT_SHARED: Final = (
    f"below feature level {LEVEL_8}, requirepass is a setting of each node: finish the upgrade, or change the setting "
    "of every node and restart one after the other"
)
UNKNOWN: Final = "(redacted)"
"""Stands for a password of which this node has only the hash. An empty value would open the cluster if written back."""


def shares_password(node: ThisNode) -> bool:
    """Return whether the password can be replicated. Every shard copies it, so each needs the feature level."""
    if node.permissions.stored_required:
        return True
    plan = node.shard_map.plan
    reports = [node.shard_map.report_of(shard.number) for shard in plan.shards if shard.may_own] if plan else []
    return node.machine.level >= LEVEL_8 and all(report and report.level >= LEVEL_8 for report in reports)


def shown_password(node: ThisNode) -> str:
    """Return what CONFIG GET answers: never a password that has been replaced."""
    required, own = node.permissions.required, Required.of(node.config)
    if not required.is_on:
        return ""
    return node.config.requirepass if own.is_on and required.main == own.main else UNKNOWN


def is_new_password(node: ThisNode, password: str) -> bool:
    """Return whether CONFIG SET has anything to do. As in Redis, writing back what CONFIG GET answers does nothing."""
    is_only_here = bool(password) and not node.permissions.stored_required and shares_password(node)
    return password != UNKNOWN and (password != shown_password(node) or is_only_here)


def check_own_password(node: ThisNode) -> None:
    """Raise NewerVersionNeeded unless a change of this node's setting alone replaces all passwords of ``default``."""
    has_others = len(node.group.members()) > 1 or node.shard_map.plan is not None
    if has_others or node.permissions.edited(DEFAULT).passwords:
        raise NewerVersionNeeded(NOT_SHARED)
