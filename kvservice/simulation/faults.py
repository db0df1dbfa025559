"""The faults that the simulator injects. Each is a function that returns whether it could be injected.

A run enables a random subset of them and injects one at random times. This is swarm testing: a run in which everything
fails all the time never gets far enough to reach the rare bugs.

Faults that destroy durable data affect fewer than half of the voters at a time, so that the checkers can still require
that nothing acknowledged is lost.

Guarantees: each fault ends after some time, or when the cluster is healed.
Leaves to the caller: when to inject a fault.
Reference: TigerBeetle's VOPR and its ClusterFaultAtlas; swarm testing (Groce et al. 2012).
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import combinations, pairwise, permutations
from pathlib import Path
from typing import TYPE_CHECKING, Final

from kvservice.simulation.clock_faults import clock_ahead, clock_behind, correct_clocks, set_back, step_clock
from kvservice.simulation.disk import EIO, SECTOR_BYTES
from kvservice.simulation.network import Weather
from kvservice.simulation.old_copies import old_copy
from kvservice.simulation.process import NodeHost
from persistence.data_dir import DAMAGED
from persistence.errors import StorageError
from persistence.log_reading import read_log
from replication.core.membership import ADD_LEARNER, DEMOTE, PROMOTE, REMOVE, Change
from replication.crash_points import CRASH_POINTS

if TYPE_CHECKING:
    from kvservice.simulation.cluster import Cluster

SECOND_US: Final = 1_000_000
VOTERS_MAX: Final = 5
ABSENCE_US: Final = (9 * SECOND_US, 16 * SECOND_US)
STORM: Final = Weather(latency_us=2_000, spread_us=60_000, loss=0.05, repeat=0.05, reorder=0.2)


def _length_us(world: Cluster) -> int:
    """Return a random fault duration: usually short compared with an election, sometimes long."""
    return world.random.randrange(20_000, world.random.choice((200_000, 2 * SECOND_US, 10 * SECOND_US)))


def _running(world: Cluster) -> NodeHost | None:
    hosts = [host for host in world.members() if host.is_running and not host.is_paused]
    if not hosts:
        return None
    leader = world.leader()
    # Favour the leader, where faults have the most effect.
    return leader if leader is not None and world.random.random() < 0.4 else world.random.choice(hosts)


def kill(world: Cluster) -> bool:
    """Kill a process; its host keeps running."""
    host = _running(world)
    if host is not None:
        host.kill()
    return host is not None


def lose_power(world: Cluster) -> bool:
    """Cut the power of a machine, perhaps in the middle of a write."""
    host = _running(world)
    if host is not None:
        host.lose_power()
    return host is not None


def lose_power_everywhere(world: Cluster) -> bool:
    """Cut the power of all machines at one moment."""
    for host in world.members():
        host.lose_power()
    return True


def kill_at_crash_point(world: Cluster) -> bool:
    """Arrange for a process to be killed when it reaches a named crash point of the Raft driver."""
    host = _running(world)
    if host is None:
        return False
    host.crash_point = world.random.choice(list(CRASH_POINTS)), 1 + world.random.randrange(20)
    return True


def pause(world: Cluster) -> bool:
    """Stop a process for a while, as SIGSTOP or a long garbage collection does."""
    host = _running(world)
    if host is None:
        return False
    host.pause()
    world.clock.after(_length_us(world), host.resume)
    return True


def pause_at_write(world: Cluster) -> bool:
    """Pause the leader after it has sent its next entry and before it has answered the clients."""
    host = world.leader()
    if host is not None:
        host.pause_at_write_us = _length_us(world)
    return host is not None


def long_absence(world: Cluster) -> bool:
    """Isolate a node until the others drop its clients and the log it needs. Its inbound links are cut first."""
    names = [host.name for host in world.members()]
    if len(names) < 3 or any(world.network.connection(*pair).cut for pair in permutations(names, 2)):
        return False
    absent = names.pop(world.random.randrange(len(names)))
    network, length_us = world.network, world.random.randrange(*ABSENCE_US)
    for other in names:
        network.cut(other, absent)
        world.clock.after(world.random.randrange(SECOND_US), _cut_link, world, absent, other, network.heals)
        for pair in ((absent, other), (other, absent)):
            world.clock.after(length_us, _heal_link, world, *pair, network.heals)
    return True


def _cut_link(world: Cluster, sender: str, receiver: str, heals: int) -> None:
    if world.network.heals == heals:
        world.network.cut(sender, receiver)


def partition(world: Cluster) -> bool:
    """Cut links: around one node, between two halves, or at random in one or both directions."""
    names = [host.name for host in world.members()]
    if len(names) < 2:
        return False
    world.random.shuffle(names)
    leader = world.leader()
    if leader is not None and leader.name in names and world.random.random() < 0.5:
        names.remove(leader.name)
        names.insert(0, leader.name)
    form = world.random.randrange(4)
    if form == 0:
        pairs = [(names[0], other) for other in names[1:]]
    elif form == 1:
        half = world.random.randrange(1, len(names))
        pairs = [(one, other) for one in names[:half] for other in names[half:]]
    else:
        pairs = [pair for pair in combinations(names, 2) if world.random.random() < 0.5]
    both_ways = form != 2
    length_us = _length_us(world)
    for one, other in pairs:
        for sender, receiver in ((one, other), (other, one)) if both_ways else ((one, other),):
            world.network.cut(sender, receiver)
            world.clock.after(length_us, _heal_link, world, sender, receiver, world.network.heals)
    return True


def _heal_link(world: Cluster, sender: str, receiver: str, heals: int) -> None:
    # After a global heal, any cut on this link is a new one that isolates the healed majority; leave it.
    if world.network.heals == heals:
        world.network.connection(sender, receiver).cut = False


def break_connections(world: Cluster) -> bool:
    """Reset a random subset of the connections."""
    for one, other in combinations([host.name for host in world.members()], 2):
        if world.random.random() < 0.4:
            world.network.break_connection(one, other)
    return True


def slow_link(world: Cluster) -> bool:
    """Make a link slow, up to about the time of an election."""
    names = [host.name for host in world.members()]
    if len(names) < 2:
        return False
    one, other = world.random.sample(names, 2)
    leader = world.leader()
    if leader is not None and leader.name not in (one, other) and leader.name in names and world.random.random() < 0.5:
        other = leader.name
    world.network.slow(one, other, world.random.choice((20, 200, 1500)))
    world.clock.after(_length_us(world), world.network.slow, one, other, 1)
    return True


def storm(world: Cluster) -> bool:
    """Make the network drop, duplicate, delay and reorder messages for a while."""
    world.network.weather = STORM
    world.clock.after(_length_us(world), world.end_storm)
    return True


def slow_disk(world: Cluster) -> bool:
    """Make a disk slow, up to seconds a write."""
    host = world.random.choice(world.members())
    host.disk_factor = world.random.choice((20, 200, 2000))
    world.clock.after(_length_us(world), _mend_disk, host)
    return True


def full_disk(world: Cluster) -> bool:
    """Make a disk full for a while."""
    host = world.random.choice(world.members())
    host.disk.is_full = True
    world.clock.after(_length_us(world), _mend_disk, host)
    return True


def failing_call(world: Cluster) -> bool:
    """Make one of the next disk calls of a host fail with EIO."""
    host = world.random.choice(world.members())
    calls = ("pwrite", "sync", "create", "rename", "fsync_dir", "unlink")
    host.disk.fail(world.random.choice(calls), 1 + world.random.randrange(5), EIO)
    return True


def _mend_disk(host: NodeHost) -> None:
    host.disk_factor = 1
    host.disk.is_full = False


def take_snapshots(world: Cluster) -> bool:
    """Make a node take a snapshot, after which it purges its log up to the previous snapshot."""
    host = _running(world)
    if host is None or host.process is None or not host.process.is_up:
        return False
    host.enter(host.process, host.process.snapshot_files.take)
    return True


def transfer(world: Cluster) -> bool:
    """Transfer leadership to another voter."""
    leader = world.leader()
    if leader is None or leader.process is None:
        return False
    others = [name for name in world.configuration.voters if name != leader.name]
    if not others:
        return False
    world.transfer(leader, world.random.choice(others))
    return True


# ---- faults that destroy durable data


def rot(world: Cluster) -> bool:
    """Change bytes of the log or of a snapshot, after the process has ended."""
    host = _victim(world)
    if host is None:
        return False
    limits = _corruptible_ranges(host, _frames(host))
    if not limits:
        return False
    path, end = world.random.choice(limits)
    start = world.random.randrange(end)
    count = world.random.choice((1, 8, 512))
    content = bytes(world.random.randrange(256) for _ in range(min(count, end - start)))
    return _put(world, host, "rots", path, start, content)


def lose_write(world: Cluster) -> bool:
    """Simulate a lost write: the sectors of a log frame that the disk had confirmed are zeroed."""
    host = _victim(world)
    written = _written(world, host, _frames(host)) if host is not None else None
    if host is None or written is None:
        return False
    path, start, content = written
    return _put(world, host, "loses a write", path, start, bytes(len(content)))


def misdirect_write(world: Cluster) -> bool:
    """Simulate a misdirected write: a log frame's sectors land elsewhere, in the same file or another."""
    host = _victim(world)
    frames = _frames(host) if host is not None else []
    written = _written(world, host, frames) if host is not None else None
    if host is None or written is None:
        return False
    path, start, content = written
    # The write covered the whole first sector, including the ends of earlier frames.
    first = start - start % SECTOR_BYTES
    sectors = host.disk.content(path)[first : start + len(content)]
    places = [
        (other, offset)
        for other, end in _corruptible_ranges(host, frames)
        for offset in range(0, end - len(sectors) + 1, SECTOR_BYTES)
        if other != path or abs(offset - first) >= len(sectors)
    ]
    if not places:
        return False
    other, offset = world.random.choice(places)
    is_lost = _put(world, host, "loses a write", path, start, bytes(len(content)))
    return _put(world, host, "has it written instead", other, offset, sectors) or is_lost


def _victim(world: Cluster) -> NodeHost | None:
    """Pick a voter whose disk may lose data, and kill its process."""
    host = world.may_lose_bytes()
    if host is not None and host.is_running:
        host.kill()
    return host


def _put(world: Cluster, host: NodeHost, what: str, path: Path, start: int, content: bytes) -> bool:
    """Overwrite durable bytes; return False if that would change nothing."""
    if content == host.disk.content(path)[start : start + len(content)]:
        return False
    host.disk.rot(path, start, content)
    host.is_damaged = host.has_rotted = True
    world.trace("%s %s: %s, %d bytes at %d", host.name, what, path.name, len(content), start)
    return True


def _frames(host: NodeHost) -> list[tuple[Path, int]]:
    """Return where the frames of the log begin; nothing if it cannot be read."""
    try:
        return list(dict.fromkeys((path, offset) for path, offset, _ in read_log(host.directory / "wal", host.disk)))
    except StorageError:
        return []


def _written(world: Cluster, host: NodeHost, frames: list[tuple[Path, int]]) -> tuple[Path, int, bytes] | None:
    """Return (file, offset, bytes) of a random log write that no later write has overlapped.

    The last write is excluded: unless a later frame vouches for it, losing it looks the same as never writing it.
    """
    spans = [
        (path, offset, following - following % SECTOR_BYTES)
        for (path, offset), (next_path, following) in pairwise(frames)
        if path == next_path and following - following % SECTOR_BYTES > offset
    ]
    if not spans:
        return None
    path, start, end = world.random.choice(spans)
    return path, start, host.disk.content(path)[start:end]


def _corruptible_ranges(host: NodeHost, frames: list[tuple[Path, int]]) -> list[tuple[Path, int]]:
    """Return each file that may be corrupted, with the length of its eligible prefix; none if the log is empty.

    The last frame is excluded: unless a later frame vouches for it, damage to it can look like a torn write.
    """
    snapshots = [path for path in host.disk.paths() if path.suffix == ".snap" and path.parent.name != DAMAGED]
    places = {path: len(host.disk.content(path)) for path in snapshots}
    for path, offset in frames[:-1]:
        places[path] = max(places.get(path, 0), offset)
    return [(path, end) for path, end in sorted(places.items()) if end > 0] if frames else []


def wipe(world: Cluster) -> bool:
    """Replace a host's disk with an empty one."""
    host = world.may_lose_bytes()
    if host is None:
        return False
    host.lose_power()
    host.wipe()
    return True


def wipe_first_node(world: Cluster) -> bool:
    """Replace the disk of the first node, which then starts with no flags about the other members."""
    host = world.may_lose_bytes()
    if host is None or host.name != world.founders[0]:
        return False
    host.lose_power()
    host.wipe()
    host.starts_alone = True
    return True


# ---- members


def change_members(world: Cluster) -> bool:
    """Add a learner, promote one, remove or demote a voter, or replace one by another in a single joint change."""
    leader = world.leader()
    if leader is None or not world.may_change_members():
        return False
    configuration = world.configuration
    choices: list[list[Change]] = []
    if configuration.learners:
        learner = world.random.choice(configuration.learners)
        choices.append([Change(PROMOTE, learner)])
        choices.append([Change(REMOVE, learner)])
        choices.append([Change(PROMOTE, learner), Change(REMOVE, world.random.choice(configuration.voters))])
    if len(configuration.members) < VOTERS_MAX:
        name = world.new_member()
        choices.append([Change(ADD_LEARNER, name, world.peer_address(name) or "host:1")])
    if len(configuration.voters) > 3:
        choices.append([Change(REMOVE, world.random.choice(configuration.voters))])
        choices.append([Change(DEMOTE, world.random.choice(configuration.voters))])
        choices.append([Change(REMOVE, leader.name)])
    if not choices:
        return False
    world.change(leader, world.random.choice(choices))
    return True


Fault = Callable[["Cluster"], bool]

FAULTS: Final[dict[str, Fault]] = {
    "kill": kill,
    "kill at a point": kill_at_crash_point,
    "power cut": lose_power,
    "power cut everywhere": lose_power_everywhere,
    "pause": pause,
    "pause at a write": pause_at_write,
    "long absence": long_absence,
    "partition": partition,
    "reset": break_connections,
    "slow link": slow_link,
    "storm": storm,
    "slow disk": slow_disk,
    "full disk": full_disk,
    "disk error": failing_call,
    "clock step": step_clock,
    "clock ahead": clock_ahead,
    "clock behind": clock_behind,
    "clocks corrected": correct_clocks,
    "time set back": set_back,
    "snapshot": take_snapshots,
    "transfer": transfer,
    "rot": rot,
    "lost write": lose_write,
    "misdirected write": misdirect_write,
    "wipe": wipe,
    "wiped first node": wipe_first_node,
    "old copy": old_copy,
    "members": change_members,
}
