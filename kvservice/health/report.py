"""The status report that each node sends to all others once a second, together with its digest (cluster/group).

Format: a MessagePack map. Every field has a default and unknown fields are ignored, so versions can be mixed.
Guarantees: it contains no key, client or path. An idle node's report rarely changes, so receivers can skip decoding it.
"""

from __future__ import annotations

from typing import Final

from msgspec import DecodeError, Struct, msgpack

from kvservice.health.traffic import NO_TRAFFIC, Traffic
from kvservice.node.disk_state import DiskFigures


class Progress(Struct, frozen=True, omit_defaults=True):
    """What a node is waiting for. Times are whole seconds, so all fields have their defaults on a healthy node."""

    sync_age_s: int = 0
    """For how long the log has had a write outstanding without finishing any."""
    is_disk_hung: bool = False
    is_disk_full: bool = False
    is_waiting_for_space: bool = False
    """Whether even the reserve is used up, so that the log cannot be written at all."""
    writes_refused_for: tuple[str, ...] = ()
    """The members because of whose full disks writes that add data are refused."""
    is_limiting_clients: bool = False
    """Whether the memory budget has just slowed down, refused or disconnected a client."""
    commit_age_s: int = 0
    """For how long the log has had uncommitted entries without a commit."""
    is_stalled: bool = False
    """Whether the node is a leader that has neither committed nor delivered a part of an entry for seconds."""
    lag_s: int = 0
    """For how long the node has known of a committed entry that it has not applied."""
    writes_slowed_for: str = ""
    """Set by the leader only: the member to whose speed it slows the writes."""
    blocked_by: str = ""
    """The command for which all others wait: CLIENT PAUSE, a script, a long command or a large write."""
    clock_off_s: int = 0
    """How far the node's clock is ahead of the other voters', or behind if negative; 0 unless it is wrong."""
    log_ahead_s: int = 0
    """Set by the leader only: how far the log's time is ahead of the clocks; 0 unless that is far."""
    link_errors: dict[str, str] = {}
    """The last error of each link that does not work, by the member at its other end."""


NOT_WAITING: Final = Progress()


class Report(Struct, frozen=True, omit_defaults=True):
    """The status of one node, as reported by that node."""

    version: str = ""
    started_s: float = 0.0
    role: str = "follower"
    term: int = 0
    not_ready: list[str] = []
    last_entry: tuple[int, int] = (0, 0)
    """The term and index of the last log entry. Set only while the node knows no leader."""
    lags: dict[str, int] = {}
    """Set by the leader only: how many entries each reachable member is behind."""
    progress: Progress = NOT_WAITING
    hears: list[str] = []
    """The other members that this node is in contact with."""
    differs_from: list[str] = []
    """The members whose state digest differs from this node's."""
    repair_obstacle: str = ""
    """If the node has diverged and stopped serving: why it cannot repair itself."""
    disk: DiskFigures | None = None
    snapshot_failed: bool = False
    failed_duties: tuple[str, ...] = ()
    is_building_indexes: bool = False
    indexes_given_up: tuple[str, ...] = ()
    write_defect_s: int = 0
    """When a bug last interrupted a write, in seconds since the epoch; 0 if never."""
    script_too_large_s: int = 0
    """Likewise, when a script was last refused for the size of its writes."""
    spells_json_differently: bool = False
    has_ignored_acl_rules: bool = False
    is_unconfirmed: bool = False
    """Whether the node does not know yet that its shard was not replaced (shards/fencing)."""
    memory_bytes: int = 0
    memory_bytes_max: int = 0
    memory_limit_bytes: int = 0
    """What the whole process may use."""
    resident_bytes: int = 0
    """The resident memory of the process."""
    oversized_bytes: int = 0
    """The resident memory of the process if that is far more than its data explains, and otherwise 0."""
    policy: str = ""
    fsync: str = ""
    databases: int = 0
    """These two settings decide whether the node's shard may take part in a move."""
    certificate_ends: dict[str, int] = {}
    """The earliest expiry of a certificate or CA in seconds since the epoch, by purpose: clients or peers."""
    certificate_settings: dict[str, str] = {}
    """The setting that names the file with that certificate, by purpose."""
    rotating: list[str] = []
    """The names of the settings that admit more callers while a credential is being changed."""
    needs_password: bool | None = None
    """Whether clients have to log in; None while the node may not know its users."""
    is_read_replica: bool = False
    is_too_small_to_vote: bool = False
    """Whether its vote would lower the default ``maxmemory`` below the size of the keys."""
    is_upgrade_held: bool = False
    is_peer_port_open: bool = False
    """Whether it listens beyond loopback with neither a cluster secret nor TLS."""
    sync_ms: int = 0
    """The longest recent sync of the log. This field and the next two are 0 if there was no notable delay."""
    stall_ms: int = 0
    """The longest recent delay of the event loop."""
    command_ms: int = 0
    """The longest recent entry of the slow log."""
    admin_address: str = ""
    admin_tls_address: str = ""
    """These two are where the node serves its console; empty if the other members' machines cannot reach it there."""
    traffic: Traffic = NO_TRAFFIC
    """Cumulative since the node started, so a lost report loses no counts."""

    def console_url(self, *, is_tls: bool) -> str | None:
        """Return the URL of the node's console. A caller with TLS gets none without it: it may sign in there."""
        if self.admin_address and not is_tls:
            return f"http://{self.admin_address}/"
        return f"https://{self.admin_tls_address}/" if self.admin_tls_address else None


def decode_report(content: bytes) -> Report | None:
    """Decode a report. Return None if it is empty or cannot be parsed."""
    try:
        return msgpack.decode(content, type=Report)
    except DecodeError, UnicodeDecodeError:
        return None
