"""Prepares the cluster for an upgrade or a rollback, or refuses it. Helm runs this before it changes any object.

Guarantees: nothing is changed unless all of these hold; otherwise the exit code is 1, with the reason:
    - this image is recent enough for the chart and accepts the new settings, and the nodes accept the new credentials;
    - the cluster, if a leader answers, has reached a feature level that the chart's version serves;
    - if pods go, a leader answers, and enough of the pods that stay are ready voters;
    - replacing the pods one at a time keeps a majority that exists now;
    - for more shards, the cluster is prepared;
    - for fewer shards, each that goes is retired, or its removal is confirmed.
    Then the shards that go are drained. In each that stays, the nodes of the pods that go are removed, one at a time,
    and every pod that stays or comes is made a member.
    The steps follow from the members and the new number of pods alone, so the next run completes or undoes a run that
    was interrupted, or whose upgrade failed later.
Leaves to the caller: stopping and starting pods. New members become voters by themselves (promote_learners). Arguments
    other than those below are passed to `redan ctl`.
"""

from __future__ import annotations

import argparse
import json
import re
import socket
import subprocess
import sys
import time
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from replication.feature_level import NEWEST_LEVEL

REFUSAL = Path("/run/check/refusal")  # written by check_credentials.py
PEER_PORT = 7401
PODS_MAX = 7
LEVEL_MIN = 8  # OLDEST_SERVING_LEVEL of the chart's version; an earlier image has a lower one
LINGER_SECONDS = 60  # cluster clients such as Lettuce send to a retired shard until they refresh their map
DNS_SECONDS = 40  # cluster DNS usually keeps the old address of a pod for 30 s
COMMAND_SECONDS_MAX = 120
POLL_SECONDS = 0.5

Node = dict[str, Any]  # a node in the output of `redan ctl status`


@dataclass(frozen=True)
class Release:
    """The pods of one shard, in the revision that Helm is about to apply."""

    name: str
    domain: str
    replicas: int

    def pod(self, ordinal: int) -> str:
        """Return the name of a pod and of its node."""
        return f"{self.name}-{ordinal}"

    def shard(self, number: int) -> Release:
        """Return the pods of a shard, given those of shard 0."""
        return Release(f"{self.name}-s{number}", self.domain, self.replicas) if number else self

    def ordinal(self, node: Node) -> int:
        """Return the ordinal of a node's pod; -1 for a member that runs outside the release."""
        stem, _, ordinal = node["name"].rpartition("-")
        return int(ordinal) if stem == self.name and ordinal.isdecimal() else -1

    def loses(self, node: Node) -> bool:
        """Return whether the pod of a node goes."""
        return self.ordinal(node) >= self.replicas


def is_up(node: Node) -> bool:
    """Return whether a node counts toward a majority. One that only the leader reaches has a stale name in DNS."""
    if node["answers"]:
        return not node["not_ready"] and not node["quarantined"]
    return bool(node.get("active")) and node.get("state") == "replicate"


def names(nodes: Sequence[Node]) -> str:
    """Return the names of nodes, for a message."""
    return ", ".join(node["name"] for node in nodes)


def level_refusal(release: Release, level: int | None) -> str:
    """Return why nodes of the chart's version cannot join a cluster at a feature level; "" if they can, or may."""
    if level is None or level >= LEVEL_MIN:
        return ""
    return (
        f"{release.name} is at feature level {level}, and this chart needs {LEVEL_MIN}. A cluster of 0.6.0 stops for "
        "its upgrade, or goes through the chart and the image of 0.7.0. One of 0.7.0 first finishes its upgrade, with "
        "that chart and settings.feature_level_max=0. See 'Upgrade from an older version' in the chart's OPERATIONS.md"
    )


def shrink_refusal(release: Release, members: Sequence[Node]) -> str:
    """Return why the voters whose pods go must not be removed; "" if they may."""
    leaving = [node for node in members if node["voter"] and release.loses(node)]
    ready = [node for node in members if node["voter"] and not release.loses(node) and is_up(node)]
    staying = sum(node["voter"] and not release.loses(node) for node in members)
    needed = max(staying, release.replicas) // 2 + 1
    if not leaving or len(ready) >= needed:
        return ""
    return (
        f"replicaCount={release.replicas} would remove {names(leaving)} and leave {len(ready)} ready voters, where a "
        f"majority needs {needed}. Keep replicaCount (helm upgrade --reuse-values) until the other pods are ready"
    )


def rollout_refusal(release: Release, members: Sequence[Node]) -> str:
    """Return why pods must not be replaced now; "" if they may.

    Kubernetes replaces pods from the highest ordinal down, and waits for each to be ready. So only the voters below the
    highest healthy one are still down when a healthy one is stopped. Those above it are what an upgrade repairs.
    """
    voters = [node for node in members if node["voter"] and not release.loses(node)]
    healthy = [release.ordinal(node) for node in voters if is_up(node)]
    majority = len(voters) // 2 + 1
    if len(healthy) < majority:
        return ""  # there is none to lose
    down = [node for node in voters if not is_up(node) and release.ordinal(node) < max(healthy)]
    if not down or len(voters) - len(down) > majority:
        return ""
    return (
        f"{names(down)} of {len(voters)} voters down: {release.pod(max(healthy))} would be replaced first, which "
        "leaves no majority. Wait until all are ready. If only an upgrade can make them ready, see 'Repair a failed "
        "upgrade' in the chart's OPERATIONS.md"
    )


def leaderless_refusal(release: Release, replicas_before: int) -> str:
    """Return why pods must not go while nobody can remove their nodes; "" if none goes."""
    leaving = [
        release.pod(ordinal)
        for ordinal in range(release.replicas, PODS_MAX)
        # DNS knows the pods that `kubectl scale` has added, but not those that are pending.
        if ordinal < replicas_before or addresses_of(f"{release.pod(ordinal)}.{release.domain}")
    ]
    if not leaving:
        return ""
    return (
        f"replicaCount={release.replicas} would stop {', '.join(leaving)}, and no leader can be asked to remove them. "
        "Keep replicaCount (helm upgrade --reuse-values), and change it in a step of its own when the cluster works"
    )


def addresses_of(host: str) -> list[str]:
    """Return the addresses of a name, as hosts of endpoints. The peer service has a name for each pod, ready or not."""
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except socket.gaierror as error:
        if error.errno in (socket.EAI_NONAME, socket.EAI_NODATA):
            return []
        sys.exit(f"cannot tell which pods exist: {host}: {error.strerror}")
    return sorted(
        {f"[{address[0]}]" if family == socket.AF_INET6 else str(address[0]) for family, *_, address in found}
    )


def redan(*arguments: str, given: str = "") -> subprocess.CompletedProcess[str]:
    """Run the program of this image."""
    return subprocess.run(
        ["redan", *arguments], input=given, capture_output=True, text=True, timeout=COMMAND_SECONDS_MAX, check=False
    )


def check_settings(text: str) -> None:
    """Exit if a node would refuse these settings, together with the REDAN_ variables of this container."""
    tried = redan("config", "print", "--config", "/dev/stdin", given=text)
    if tried.returncode:
        sys.exit(
            f"a node would not start with these settings:\n{tried.stderr.replace('/dev/stdin', 'settings').strip()}"
        )


class Cluster:
    """The running nodes, through `redan ctl`."""

    def __init__(self, hosts: Sequence[str], port: int, options: Sequence[str]) -> None:
        self.endpoints = [f"--endpoint={address}:{port}" for host in hosts for address in addresses_of(host)]
        self._options = options
        self.leader = ""
        self.members: list[Node] = []

    def refresh(self) -> None:
        """Find the leader and its members. Both are empty if no leader answers."""
        deadline = time.monotonic() + DNS_SECONDS
        self.leader, self.members = "", []
        attempts = 0
        while self.endpoints:
            # The exit code says that some node has a problem, which is for this program to judge.
            asked = redan("ctl", "status", "--output=json", *self.endpoints, *self._options)
            if not asked.stdout:
                print(f"no node answers: {asked.stderr.strip()}", file=sys.stderr)
                return
            status = json.loads(asked.stdout)
            if status["leader"]:
                self.leader, self.members = status["leader"], members_of(status)
                return
            attempts += 1
            is_expected = any(node.get("leader") for node in status["nodes"])
            if time.monotonic() > deadline or (attempts >= len(self.endpoints) and not is_expected):
                return
            # The first node to answer decides which cluster is meant, and one that is still joining knows none.
            self.endpoints.append(self.endpoints.pop(0))
            time.sleep(POLL_SECONDS)

    def level(self) -> int | None:
        """Return the feature level of a node that is ready; None if none is, which an upgrade may repair."""
        asked = redan("ctl", "exec", "--output=raw", *self.endpoints, *self._options, "INFO", "raft")
        if found := re.search(r"^redan_feature_level:(\d+)", asked.stdout, re.MULTILINE):
            return int(found[1])
        print(f"the feature level is not checked: {asked.stderr.strip()}", file=sys.stderr)
        return None

    def change(self, *words: str) -> str:
        """Run a command of `redan ctl`; return its complaint, "" if it succeeded."""
        print(*words, flush=True)
        done = redan("ctl", *words, f"--timeout={DNS_SECONDS}", *self.endpoints, *self._options)
        return f"redan ctl {' '.join(words)} failed: {done.stderr.strip()}" if done.returncode else ""


def shards_refusal(states: dict[int, str] | None, before: int, after: int, confirmed: Collection[int]) -> str:
    """Return why the number of shards must not change; "" if it may.

    `states` has the state of each shard in the plan, or is None if shard 0 has no leader.
    """
    keep = f"Keep shards={before} (helm upgrade --reuse-values)"
    if states is None:
        return f"shards={after} needs a leader of shard 0. {keep} until the cluster works"
    if after > before and not states:
        return (
            f"shards={after} needs `redan ctl shard prepare` first: see 'Shards' in the chart's OPERATIONS.md. {keep}"
        )
    if unconfirmed := [number for number in in_use(states, after, before) if number not in confirmed]:
        numbers = ",".join(map(str, unconfirmed))
        return (
            f"shards={after} would stop shard {numbers}, which may own slots. {keep}. To move its slots away and stop "
            f"it, add --set 'removeShards={{{numbers}}}'. Before a rollback, run `redan ctl shard remove` yourself"
        )
    return ""


def in_use(states: dict[int, str], first: int, end: int) -> list[int]:
    """Return the shards in a range of numbers that may own slots."""
    return [number for number in range(first, end) if states.get(number) in ("active", "leaving")]


def shard_states(options: Sequence[str]) -> dict[int, str]:
    """Return the state of each shard in the plan. Exits if the node cannot be asked."""
    asked = redan("ctl", "shard", "list", "--output=json", *options)
    # With 4, some shard does not answer, but the plan has its state.
    if asked.returncode not in (0, 4):
        sys.exit(f"redan ctl shard list failed: {asked.stderr.strip()}")
    return {shard["number"]: shard["state"] for shard in json.loads(asked.stdout)["shards"]}


def drain(numbers: Sequence[int], options: Sequence[str]) -> None:
    """Move all slots away from some shards, however long it takes. Exits unless they are retired then."""
    command = ["redan", "ctl", "shard", "remove", *map(str, numbers), *options]
    if subprocess.run(command, check=False).returncode:
        sys.exit("the shards are not drained, so their pods stay. The move goes on; see `redan ctl shard list`")
    states = shard_states(options)
    if left := [number for number in numbers if states.get(number) != "retired"]:
        sys.exit(f"shard {left[0]} is not retired, so its pods stay; see `redan ctl shard list`")


def number_in(file: Path, default: int) -> int:
    """Return a number of the installed revision."""
    return int(file.read_text()) if file.exists() else default


def members_of(status: dict[str, Any]) -> list[Node]:
    """Return the leader's members. The field `voter` comes from the node that was asked first, which may lag."""
    return [
        {**node, "voter": node["role"] != "learner" if node["answers"] else node.get("voter", True)}
        for node in status["nodes"]
        if node["name"] == status["leader"] or "match_index" in node
    ]


def change_members(release: Release, cluster: Cluster) -> None:
    """Make the pods of the release the members of the cluster. Exits if a step fails."""
    # Those that are down go first, so that no step needs a larger share of the healthy ones than the one before.
    leaving = sorted(filter(release.loses, cluster.members), key=lambda node: (is_up(node), -release.ordinal(node)))
    if any(node["name"] == cluster.leader for node in leaving):
        staying = [node for node in cluster.members if node["voter"] and is_up(node) and not release.loses(node)]
        # The pod with the lowest ordinal is the last that an upgrade replaces.
        successor = min(staying, key=lambda node: (release.ordinal(node) < 0, release.ordinal(node)))
        if problem := cluster.change("transfer", successor["name"]):
            sys.exit(problem)
    known = {node["name"] for node in cluster.members}
    for node in leaving:
        if problem := cluster.change("remove", node["name"]):
            cluster.refresh()  # an attempt whose reply was lost may have succeeded
            if not cluster.leader or any(member["name"] == node["name"] for member in cluster.members):
                sys.exit(problem)
    # A node that was removed never joins again by itself, and its pod or its volume may still be there.
    for pod in map(release.pod, range(release.replicas)):
        if pod not in known and (problem := cluster.change("add", pod, f"{pod}.{release.domain}:{PEER_PORT}")):
            sys.exit(problem)


def main() -> None:
    """Exit with code 1 if the release must not be changed."""
    parser = argparse.ArgumentParser(description="Prepare an install, an upgrade or a rollback.", allow_abbrev=False)
    parser.add_argument("--settings", required=True, help="text of the new settings file")
    parser.add_argument("--name", help="name of the StatefulSet; without it, only the settings are checked")
    parser.add_argument("--domain", help="name of the service that gives each pod a name")
    parser.add_argument("--replicas", type=int, help="number of pods afterwards")
    parser.add_argument("--replicas-file", type=Path, help="file with the number of pods so far, if there are any")
    parser.add_argument("--port", type=int, help="gRPC port of the nodes")
    parser.add_argument("--shards", type=int, default=1, help="number of shards afterwards")
    parser.add_argument("--remove-shards", default="", help="shards that may be drained, with commas")
    parser.add_argument("--linger", type=float, default=LINGER_SECONDS, help="seconds that drained shards stay")
    arguments, for_ctl = parser.parse_known_args()
    if NEWEST_LEVEL < LEVEL_MIN:
        sys.exit("the image is too old for this chart. Set image.tag to the chart's version, or clear it")
    if REFUSAL.exists():
        sys.exit(REFUSAL.read_text(encoding="utf-8"))
    check_settings(arguments.settings)
    if not arguments.name:
        return
    home = Release(arguments.name, arguments.domain, arguments.replicas)
    replicas = number_in(arguments.replicas_file, 0)
    shards = number_in(arguments.replicas_file.with_name("shards"), 1)
    clusters = {}
    for release in map(home.shard, range(min(shards, arguments.shards))):
        # The service has the pods of all shards. With one shard it is better than the pods' names, because DNS
        # would cache that the names of pending pods do not exist, which delays their start.
        pods = [f"{release.pod(ordinal)}.{release.domain}" for ordinal in range(replicas)]
        cluster = clusters[release] = Cluster(pods if shards > 1 else [home.domain], arguments.port, for_ctl)
        cluster.refresh()
        if not cluster.leader:
            # It is down, which this upgrade may repair, or the new values have other credentials than the nodes.
            reason = leaderless_refusal(release, replicas)
        else:
            reason = (
                level_refusal(release, cluster.level())
                or shrink_refusal(release, cluster.members)
                or rollout_refusal(release, cluster.members)
            )
        if reason:
            sys.exit(reason)
    # Argo CD also runs this before the first install, when there are no replicas.
    if replicas and arguments.shards != shards:
        # A follower may not know the newest plan.
        leader = clusters[home].leader
        options = [f"--endpoint={leader}.{home.domain}:{arguments.port}", *for_ctl]
        states = shard_states(options) if leader else None
        confirmed = [int(number) for number in arguments.remove_shards.split(",") if number]
        if reason := shards_refusal(states, shards, arguments.shards, confirmed):
            sys.exit(reason)
        if leaving := in_use(states or {}, arguments.shards, shards):
            drain(leaving, [*options[:1], *clusters[home].endpoints, *for_ctl])
            print(f"waiting {arguments.linger:.0f} s for cluster clients to leave the retired shards", flush=True)
            time.sleep(arguments.linger)
            for cluster in clusters.values():
                cluster.refresh()
    for release, cluster in clusters.items():
        if cluster.leader:
            change_members(release, cluster)
        elif reason := leaderless_refusal(release, replicas):
            sys.exit(reason)


if __name__ == "__main__":
    main()
