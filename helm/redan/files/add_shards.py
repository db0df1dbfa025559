"""Puts the shards of a release to use, once Helm has created their pods.

`prepare` turns on the rules for shards in a new release. `rebalance` gives slots to the shards that have none yet.

Guarantees: it never removes a shard, and writes no plan while all shards are active, so an upgrade leaves slots that
    were moved by hand where they are. It waits for nodes that are still starting.
Leaves to the caller: removing shards (prepare.py). Arguments other than those below are passed to `redan ctl`.
"""

import argparse
import json
import subprocess
import sys
import time
from collections.abc import Sequence
from typing import Any

START_SECONDS_MAX = 3600  # as long as the startup probe lets a node replay its log
POLL_SECONDS = 1.0


def insist(words: Sequence[str], deadline: float) -> str:
    """Run `redan ctl shard` until it succeeds; return its output."""
    complaint = ""
    while time.monotonic() < deadline:
        done = subprocess.run(["redan", "ctl", "shard", *words], capture_output=True, text=True, check=False)
        # With 4, `list` has printed the plan, though some shard does not answer. `rebalance` waits for that one.
        if done.returncode in (0, 4):
            return done.stdout
        if done.stderr != complaint:
            complaint = done.stderr
            print(f"waiting: {complaint.strip()}", file=sys.stderr, flush=True)
        time.sleep(POLL_SECONDS)
    sys.exit(f"redan ctl shard {words[0]} did not succeed in {START_SECONDS_MAX} s")


def to_add(listed: dict[str, Any], count: int) -> list[int]:
    """Return the shards of the release that are not active. Exits if the cluster uses shards beyond the release."""
    active = {shard["number"] for shard in listed["shards"] if shard["state"] == "active"}
    if beyond := sorted(active - set(range(count))):
        sys.exit(f"shard {beyond[-1]} is active, but shards={count} has no pods for it. Set shards={beyond[-1] + 1}")
    return sorted(set(range(count)) - active)


def options_for(number: int, name: str, options: Sequence[str]) -> list[str]:
    """Return the options of `redan ctl` for another shard, given those for shard 0, whose StatefulSet is `name`."""
    return [option.replace(f"--endpoint={name}-", f"--endpoint={name}-s{number}-") for option in options]


def main() -> None:
    """Exit with code 0 once the step is done."""
    parser = argparse.ArgumentParser(description="Put the shards of a release to use.", allow_abbrev=False)
    parser.add_argument("step", choices=("prepare", "rebalance"))
    parser.add_argument("--shards", type=int, required=True, help="number of shards of the release")
    parser.add_argument("--name", required=True, help="name of the StatefulSet of shard 0")
    arguments, for_ctl = parser.parse_known_args()
    deadline = time.monotonic() + START_SECONDS_MAX
    if arguments.step == "prepare":
        insist(["prepare", *for_ctl], deadline)
        return
    while not (listed := json.loads(insist(["list", "--output=json", *for_ctl], deadline)))["shards"]:
        time.sleep(POLL_SECONDS)  # for the job that prepares
    if added := to_add(listed, arguments.shards):
        # The plan may still have a retired shard of that number, whose volumes are gone. A new one answers only once it
        # has taken that shard's place.
        for number in added:
            insist(["list", *options_for(number, arguments.name, for_ctl)], deadline)
        command = ["redan", "ctl", "shard", "rebalance", f"--shards={arguments.shards}", *for_ctl]
        sys.exit(subprocess.run(command, check=False).returncode)


if __name__ == "__main__":
    main()
