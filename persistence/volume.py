"""Which names in a directory belong to the volume, and so neither count as content nor may be moved or removed."""

from typing import Final

VOLUME_NAMES: Final = frozenset(
    {"lost+found", "~snapshot", "#snapshot", "#recycle", "@eaDir", "$RECYCLE.BIN", "System Volume Information"}
)
"""Those that are not hidden: of ext4, of NetApp over SMB, of Synology, and of Windows."""


def belongs_to_volume(name: str) -> bool:
    """Return whether a name is hidden, as NetApp's `.snapshot` and ZFS's `.zfs` are, or is one of `VOLUME_NAMES`."""
    return name.startswith(".") or name in VOLUME_NAMES
