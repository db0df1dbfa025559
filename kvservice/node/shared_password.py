"""``requirepass`` as clients see it: it belongs to the cluster (node/acl/required)."""

from __future__ import annotations

from typing import Final

from kvservice.node.acl.required import Required
from kvservice.node.this_node import ThisNode

UNKNOWN: Final = "(redacted)"
"""Stands for a password of which this node has only the hash. An empty value would open the cluster if written back."""


def shown_password(node: ThisNode) -> str:
    """Return what CONFIG GET answers: never a password that has been replaced."""
    required, own = node.permissions.required, Required.of(node.config)
    if not required.is_on:
        return ""
    return node.config.requirepass if own.is_on and required.main == own.main else UNKNOWN


def is_new_password(node: ThisNode, password: str) -> bool:
    """Return whether CONFIG SET has anything to do. As in Redis, writing back what CONFIG GET answers does nothing."""
    is_only_here = bool(password) and not node.permissions.stored_required
    return password != UNKNOWN and (password != shown_password(node) or is_only_here)
