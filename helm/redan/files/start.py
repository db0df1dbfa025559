"""Entry point of a pod: finds out how its node enters the cluster, then runs `redan serve`.

The cases depend on the node's directory and on the other nodes, not on whether this is an install or an upgrade:

A. There is a log: the node restarts. It gets the flags below anyway, in case its META is damaged, unless it is the only
   member, as after a restore. A node that was removed stays out until the chart's hook adds it again, so a restart
   cannot undo a removal.
B. Another node is in a cluster that lacks this one: this one joins.
C. The ordinal is beyond the number of replicas, as after `kubectl scale`: this one joins too.
D. Otherwise the nodes found a cluster together, or this one is a member with an empty volume. `redan serve` decides.

A pod of a further shard does the same among the pods of its own StatefulSet, and is told where shard 0 is.

Before that, `recover.from` may name a recovery point: a pod, a cluster id and the index of that pod's last log entry.
That pod becomes a new cluster, if its log still ends there. The other pods wait for this, move their data aside and
join. The value has no effect on a later cluster, which has another id, or once the old cluster has had a leader again.

Guarantees: no data is deleted, and only a recovery changes a volume. SIGTERM ends the process at any time, although it
    is the first process of a container. A wrong guess ends with exit code 2, and the restarted container asks again.
Leaves to the caller: all other settings, as REDAN_… variables and in the file that REDAN_CONFIG names. User and TLS
    for asking the others come as REDANCTL_… variables.
"""

import signal
import sys

if __name__ == "__main__":
    # The handler is installed before the other imports, because they are slow.
    signal.signal(signal.SIGTERM, lambda _number, _frame: sys.exit(0))
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])

import argparse
import json
import os
import re
import subprocess
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import Any

from persistence.volume import belongs_to_volume

PEER_PORT = 7401
GRPC_PORT = 7400
PEER_CREDENTIALS = ("REDAN_CLUSTER_SECRET", "REDAN_CLUSTER_SECRET_FILE")
ASK_SECONDS = 3
ASK_SECONDS_MAX = 60  # with a resolver that does not answer
EMPTY_SECONDS_MAX = 120  # how long an empty pod waits for a recovery: the value may be left over in a new release
ASIDE = "before-recovery-"


def others_of(name: str, replicas: int) -> list[str]:
    """Return the names of the other pods, by the number of replicas."""
    stem = name.rpartition("-")[0]
    return [other for ordinal in range(replicas) if (other := f"{stem}-{ordinal}") != name]


def flags(name: str, replicas: int, domain: str, members: Collection[str] | None) -> list[str]:
    """Return the flags that say how a node comes into its cluster; `members` is None if nobody knows of a cluster."""
    others = others_of(name, replicas)
    ordinal = int(name.rpartition("-")[2])
    if ordinal >= replicas or (members is not None and name not in members):
        return ["--join", ",".join(f"{other}.{domain}:{PEER_PORT}" for other in others)]
    if not others:
        return []
    founders = sorted([*others, name], key=lambda member: int(member.rpartition("-")[2]))
    return ["--initial-cluster", ",".join(f"{member}={member}.{domain}:{PEER_PORT}" for member in founders)]


def shard_flags(name: str, shard: int, replicas: int, domain: str) -> list[str]:
    """Return the flags that make a node part of a shard other than 0. Its pods are named RELEASE-sSHARD-ORDINAL."""
    if not shard:
        return []
    home = name.rpartition(f"-s{shard}-")[0]
    addresses = [f"{home}-{ordinal}.{domain}:{PEER_PORT}" for ordinal in range(replicas)]
    return ["--shard", str(shard), "--home", ",".join(addresses)]


def priority_flags(name: str, priorities: str) -> list[str]:
    """Return the flag for this pod's entry in a list by ordinal. There is none for 0, the default."""
    priority = dict(enumerate(priorities.split(","))).get(int(name.rpartition("-")[2]))
    return ["--leader-priority", priority] if priority and priority != "0" else []


def secret_variables(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the variables for a release without `clusterSecret`. A secret from `extraEnv` must stay required."""
    return {} if any(map(environment.get, PEER_CREDENTIALS)) else {"REDAN_CLUSTER_SECRET_OPTIONAL": "yes"}


def has_log(directory: Path) -> bool:
    """Tell whether the directory belongs to a member. Every member writes a log as soon as it enters a cluster."""
    return any(directory.glob("wal/*.wal"))


def say(text: str) -> None:
    """Write a line to the pod's log."""
    print(f"start: {text}", file=sys.stderr, flush=True)


def ask(what: str, pods: Sequence[str], domain: str, port: int) -> Any:
    """Return the output of `redan ctl WHAT` from the first of these pods that answers; None if none does."""
    if not pods:
        return None
    command = ["redan", "ctl", what, "--output", "json", "--timeout", str(ASK_SECONDS)]
    for pod in pods:
        command += ["--endpoint", f"{pod}.{domain}:{port}"]
    if password_file := os.environ.get("REDAN_REQUIREPASS_FILE"):
        command += ["--password-file", password_file]
    try:
        # The exit code of `status` also reports problems of the cluster, so only the output counts.
        answer = subprocess.run(command, capture_output=True, text=True, timeout=ASK_SECONDS_MAX, check=False)
    except subprocess.TimeoutExpired:
        say(f"no other node answered in {ASK_SECONDS_MAX} s")
        return None
    if not answer.stdout:
        say(f"no other node knows of a cluster yet: {answer.stderr.strip()}")
        return None
    return json.loads(answer.stdout)


def cluster_of(directory: Path) -> tuple[str, tuple[str, ...]]:
    """Return the id and the members of a directory's cluster; both empty if there is none, or META is unreadable."""
    from kvservice.cluster.cluster_meta import decode
    from persistence.data_dir import read_meta
    from persistence.disk import RealDisk
    from persistence.errors import StorageError

    try:
        meta = read_meta(directory, RealDisk())
        cluster_meta = decode(meta.cluster_meta if meta is not None else b"")
    except StorageError, ValueError:
        return "", ()
    return cluster_meta.cluster_id, cluster_meta.latest.members


def move_aside(directory: Path, cluster: str) -> None:
    """Move a node's data into a folder of its volume. META goes last, so that the next start completes a move."""
    target = directory / f"{ASIDE}{cluster}"
    target.mkdir(exist_ok=True)
    names = [name for name in os.listdir(directory) if not belongs_to_volume(name)]
    data = [directory / name for name in names if not name.startswith((ASIDE, "META"))]
    for paths in (data, list(directory.glob("META*"))):
        for path in paths:
            # A node that ran after an interrupted move may have created the same name again.
            is_taken = (target / path.name).exists()
            path.rename(target / (f"{path.name}.{time.time_ns()}" if is_taken else path.name))
        for folder in (target, directory):
            handle = os.open(folder, os.O_RDONLY)
            os.fsync(handle)
            os.close(handle)
    say(f"moved the data of the cluster {cluster} to {target}; delete it when you no longer need it")


def read_point(file: Path) -> str:
    """Return the value of `recover.from`; "" if it is not set. The kubelet updates the file in a running pod."""
    try:
        return file.read_text(encoding="ascii")
    except FileNotFoundError:
        return ""


def warn_if_ahead(directory: Path, name: str, index: int) -> None:
    """Say so if this pod's log goes beyond the recovery point: it was down when the logs were compared."""
    # Without --yes, this only describes the directory.
    described = subprocess.run(
        ["redan", "recover", str(directory), "--name", name], capture_output=True, text=True, check=False
    )
    found = re.search(r"^recovery point .*:(\d+)$", described.stdout, re.MULTILINE)
    if found and (count := int(found[1]) - index) > 0:
        say(f"WARNING: this volume has {count} log entries beyond the recovery point, which may be acknowledged writes")


def recover(point_file: Path, name: str, directory: Path, status_of: Callable[[str], Any]) -> Any:
    """Do this pod's part of a recovery. Return the new cluster's members if this pod is to join it, otherwise None.

    `status_of(pod)` returns the status of the cluster, from that pod if it answers and else from another.
    """
    if not (point := read_point(point_file)):
        return None
    source, cluster, index = point.split(":")
    if source.rpartition("-")[0] != name.rpartition("-")[0]:
        say(f"recover.from is ignored: {source} is not a pod of this StatefulSet")
        return None
    own, _ = cluster_of(directory)
    if own not in (cluster, "") or (name == source and not own):
        say(f"recover.from is ignored: this volume does not belong to the cluster {cluster}")
        return None
    deadline = time.monotonic() + EMPTY_SECONDS_MAX
    # A pod with data has no deadline. If the source has recovered and is merely unreachable, a majority of such pods
    # would bring the old cluster back beside the new one.
    while own or time.monotonic() < deadline:
        status = status_of(source) or {"cluster_id": cluster, "leader": "", "nodes": []}
        is_old = status["cluster_id"] == cluster
        if status["leader"] and not is_old:
            if own:
                warn_if_ahead(directory, name, int(index))
                move_aside(directory, cluster)
            return status["nodes"]
        is_ahead = is_old and any(node.get("last_index", 0) > int(index) for node in status["nodes"])
        if status["leader"] or is_ahead:
            say(f"recover.from is ignored: the cluster {cluster} has a leader, or entries after {index}")
            return None
        if name == source:
            # If this refuses, it says why, and the node starts as the member that it was.
            subprocess.run(["redan", "recover", str(directory), "--name", name, "--at", point, "--yes"], check=False)
            return None
        say(f"waiting for {source} to recover the cluster; if it never will, correct or clear recover.from")
        time.sleep(1)
        if read_point(point_file) != point:
            return recover(point_file, name, directory, status_of)
    say(f"recover.from is ignored: {source} has not recovered the cluster. Once it has, delete this pod")
    return None


def main() -> None:
    """Run the node in this process."""
    parser = argparse.ArgumentParser(description="Start one node of a StatefulSet.")
    parser.add_argument("--domain", required=True, help="domain of the service that gives each pod a name")
    parser.add_argument("--replicas-file", required=True, type=Path, help="file with the number of replicas")
    parser.add_argument("--grpc-port", type=int, default=GRPC_PORT, help="where the other nodes are asked")
    parser.add_argument("--shard", type=int, default=0, help="number of the pod's shard")
    parser.add_argument("--leader-priorities", default="", help="leader_priority of each pod, by ordinal, as 1,1,0")
    parser.add_argument("--cluster-secret-optional", action="store_true", help="do without a secret if none is given")
    arguments = parser.parse_args()
    name = os.environ["REDAN_NAME"]
    replicas = int(arguments.replicas_file.read_text(encoding="ascii"))
    directory, others = Path(os.environ["REDAN_DATA_DIR"]), others_of(name, replicas)

    def status_of(first: str) -> Any:
        return ask("status", sorted(others, key=lambda pod: pod != first), arguments.domain, arguments.grpc_port)

    # The node runs in this process, because a new program would begin without a handler for SIGTERM.
    from kvservice.__main__ import main as redan

    rows = recover(arguments.replicas_file.with_name("recover"), name, directory, status_of)
    if rows is None and not has_log(directory):
        rows = ask("members", others, arguments.domain, arguments.grpc_port)
    members = None if rows is None else {row["name"] for row in rows}
    command = ["redan", "serve"]
    if cluster_of(directory)[1] != (name,):
        command += flags(name, replicas, arguments.domain, members)
    command += ["--promote-learners", "yes"]
    command += shard_flags(name, arguments.shard, replicas, arguments.domain)
    command += priority_flags(name, arguments.leader_priorities)
    if arguments.cluster_secret_optional:
        os.environ.update(secret_variables(os.environ))
    say(" ".join(command))
    sys.argv = command
    sys.exit(redan())


if __name__ == "__main__":
    main()
