"""Refuses an upgrade or a rollback that would take voters away, and an upgrade that would take the majority.

Fewer replicas end the pods with the highest numbers, whose nodes count for the majority until they are removed. An
upgrade also replaces pods one by one, and does not wait for a pod that is down before it takes a healthy one.

Guarantees: exit code 1, with the names of the pods, in these cases only:
    - a pod that would go is a voter;
    - a pod would go, and no leader can be asked whether it is one;
    - a voter is down, and the loss of one more would end the majority. A rollback is not refused for this: it is the
      way out of an upgrade that has left a pod down.
Leaves to the caller: finding the cluster: all arguments but those below are for `redan ctl status`.
"""

import argparse
import json
import socket
import subprocess
import sys
from collections.abc import Sequence
from typing import Any

ASK_SECONDS_MAX = 60


def refusal(nodes: Sequence[dict[str, Any]]) -> str:
    """Return why pods must not be replaced now, by what `redan ctl status` says of each node; "" if they may."""
    voters = [node for node in nodes if node.get("voter")]
    down = [node["name"] for node in voters if not node["answers"] or node["not_ready"] or node["quarantined"]]
    majority = len(voters) // 2 + 1
    if not down or len(voters) - len(down) != majority:
        return ""
    return (
        f"{', '.join(down)} of {len(voters)} voters down: an upgrade replaces healthy pods too, and would leave no "
        "majority. Wait until all are ready, or remove who is gone for good (redan ctl remove). To upgrade all the "
        "same: helm upgrade --no-hooks"
    )


def scaling_refusal(status: dict[str, Any], replicas: int, hosts: Sequence[str]) -> str:
    """Return why the number of pods must not be ``replicas``; "" if it may. ``hosts`` are all that pods can have."""
    leaving = [node["name"] for node in status["nodes"] if is_beyond(node["name"], replicas) and may_vote(node)]
    if leaving:
        return (
            f"replicaCount={replicas} would stop the voters {', '.join(leaving)}, which still count for the majority. "
            "To keep them, keep replicaCount (helm upgrade --reuse-values). To shrink the cluster, remove them first "
            "(redan ctl remove)"
        )
    if status["leader"]:
        return ""
    # The new values may have another password or other certificates than the nodes. DNS still tells which pods exist.
    pods = {host.partition(".")[0]: host for host in hosts}
    leaving = [name for name, host in pods.items() if is_beyond(name, replicas) and resolves(host)]
    if leaving:
        return (
            f"replicaCount={replicas} would stop {', '.join(leaving)}, and no leader can be asked whether they vote. "
            "Keep replicaCount (helm upgrade --reuse-values), and change it in a step of its own when the cluster "
            "works. If they were removed from the cluster, add --no-hooks"
        )
    return ""


def is_beyond(name: str, replicas: int) -> bool:
    """Tell whether a name is that of a pod which a StatefulSet of so many replicas does not have."""
    ordinal = name.rpartition("-")[2]
    return ordinal.isdecimal() and int(ordinal) >= replicas


def may_vote(node: dict[str, Any]) -> bool:
    """Tell whether a node votes; it may if the leader counts it as a member, and the node that was asked lags."""
    return node.get("role") == "leader" or bool(node.get("voter", "match_index" in node))


def resolves(host: str) -> bool:
    """Tell whether a pod exists: the service of the peers has a name for each, ready or not."""
    try:
        socket.getaddrinfo(host, None)
    except OSError:
        return False
    return True


def main() -> None:
    """Ask the cluster; end with exit code 1 if the release must not be changed."""
    parser = argparse.ArgumentParser(description="Check an upgrade or a rollback.", allow_abbrev=False)
    parser.add_argument("--replicas", type=int, required=True, help="number of pods afterwards")
    parser.add_argument("--rollback", action="store_true", help="check only the number of pods")
    arguments, for_ctl = parser.parse_known_args()
    command = ["redan", "ctl", "status", "--output", "json", *for_ctl]
    # Its exit code says that something is wrong, which is for this program to judge.
    asked = subprocess.run(command, capture_output=True, text=True, timeout=ASK_SECONDS_MAX, check=False)
    status: dict[str, Any] = {"leader": "", "nodes": []}
    if asked.stdout:
        status = json.loads(asked.stdout)
    else:
        print(f"nobody says that there is a cluster: {asked.stderr.strip()}", file=sys.stderr)
    hosts = [word.removeprefix("--endpoint=").rpartition(":")[0] for word in for_ctl if word.startswith("--endpoint=")]
    if reason := scaling_refusal(status, arguments.replicas, hosts):
        sys.exit(reason)
    if not arguments.rollback and (reason := refusal(status["nodes"])):
        sys.exit(reason)


if __name__ == "__main__":
    main()
