"""Errors of backup and restore, classified by their remedy. Their messages are for users and contain no secrets.

BackupError
├── UsageError         the arguments or the environment have to change
│   └── MixedEndpointsError
├── DamageError        a file of the target is missing or corrupt
├── StoreError         the directory or the bucket failed; it may work later
└── NodeError          the node failed; another node, or a later attempt, may work
    └── NotKeptError   this node no longer has the snapshot or the entry
"""


class BackupError(Exception):
    """A backup or a restore cannot be done."""


class UsageError(BackupError):
    """The arguments or the environment have to change."""


class MixedEndpointsError(UsageError):
    """The endpoints have different cluster ids, which is right only for the shards of one cluster."""


class DamageError(BackupError):
    """A file of the target is missing or corrupt."""


class StoreError(BackupError):
    """The directory or the bucket failed."""


class NodeError(BackupError):
    """The node failed."""


class NotKeptError(NodeError):
    """This node no longer has the snapshot or the entry."""
