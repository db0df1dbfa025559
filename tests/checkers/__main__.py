"""Run all checkers under all faults for some minutes: python -m tests.checkers --minutes 20"""

from __future__ import annotations

import argparse
import math
import os
import signal
import sys
import time
from collections import Counter
from random import Random, SystemRandom

from tests.checkers import tools
from tests.checkers.faults import ALL_FAULTS, FAULTS
from tests.checkers.plan import FOLLOWER_LEASE, Plan, Report, counted
from tests.checkers.run import CHECKERS, run
from tests.checkers.shards import UNFIT_FAULTS

# Some checkers cannot run with shards. Every other setup has none, so that each checker runs within two rounds.
SETUPS: dict[str, dict] = {
    "default": {},
    "shards": {"shards": 3, "grpc_aio_nodes": 1},
    "lease": {"read_mode": "lease"},
    "shards-of-five": {"shards": 2, "nodes": 5},
    "tls": {"tls": True, "nodes": 5, "grpc_aio_nodes": 2},
    "shards-in-upgrade": {"shards": 2, "released_nodes": 1},
}
FOLLOWER_LEASE_SETUPS: dict[str, dict] = {
    f"{FOLLOWER_LEASE}{suffix}": {"read_mode": FOLLOWER_LEASE, **settings}
    for suffix, settings in {
        "": {},
        "-five": {"tls": True, "nodes": 5, "grpc_aio_nodes": 2},
        "-shards": {"shards": 2, "grpc_aio_nodes": 1},
        "-switching": {"switches_read_mode": True, "local_share_min": 0},
        "-upgrade": {"released_nodes": 2, "local_share_min": 0},
        "-clocks": {"grpc_aio_nodes": 1},
    }.items()
}
ALL_SETUPS = SETUPS | FOLLOWER_LEASE_SETUPS
# With wrong clocks nobody can say when a key or lease must end, so only some setups have them.
OWN_FAULTS = {
    "lease": ["clock"],
    "shards": ["cut-between-shards"],
    "shards-of-five": ["cut-between-shards", "clock-between-shards"],
    "shards-in-upgrade": ["cut-between-shards", "diverge"],
    "follower-lease": ["pause-follower", "pause-leader", "pause-busy-follower", "replace-member"],
    "follower-lease-five": ["pause-follower", "pause-busy-follower", "replace-member"],
    "follower-lease-shards": ["pause-follower", "cut-between-shards"],
    "follower-lease-switching": ["restart-follower", "restart-leader", "kill-leader", "kill-all"],
    "follower-lease-upgrade": ["upgrade"],
    "follower-lease-clocks": ["clock", "pause-busy-follower"],
}
# The other checkers use keys of several slots together, or look into the nodes of one cluster.
WITH_SHARDS = {name: name for name in ("coordination", "retries", "shared-connections")} | {"equality": "coordination"}
# What a run takes, about: in all, to start and to judge, and for one fault.
RUN_S = 80
OVERHEAD_S = 12
FAULT_S = 4


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.checkers", description=__doc__)
    parser.add_argument("--minutes", type=float, default=20, help="planned for all runs together (default: 20)")
    parser.add_argument("--seed", type=int, default=SystemRandom().randrange(10**9), help="of the first run")
    parser.add_argument("--checkers", nargs="+", choices=CHECKERS)
    parser.add_argument("--setups", nargs="+", choices=ALL_SETUPS)
    parser.add_argument("--read-mode", choices=[FOLLOWER_LEASE], help="by default, run histories in this mode's setups")
    faults = list(ALL_FAULTS)
    parser.add_argument("--faults", nargs="+", choices=faults, metavar="FAULT", help=", ".join(faults))
    parser.add_argument("--python", default=sys.executable, help="interpreter of another installation to check")
    arguments = parser.parse_args()
    arguments.checkers = arguments.checkers or (["histories"] if arguments.read_mode else list(CHECKERS))
    arguments.setups = arguments.setups or list(FOLLOWER_LEASE_SETUPS if arguments.read_mode else SETUPS)
    if arguments.read_mode and (others := SETUPS.keys() & arguments.setups):
        parser.error(f"these setups have another read mode: {', '.join(sorted(others))}")
    return arguments


def pair_up(checkers: list[str], setups: list[str], count: int) -> list[tuple[str, str]]:
    """Return the checker and setup of each run, so that both change from run to run and all pairs come in turn."""
    period = math.lcm(len(checkers), len(setups))
    return [(checkers[at % len(checkers)], setups[(at + at // period) % len(setups)]) for at in range(count)]


def checker_for(name: str, setup: str) -> str:
    """Return the checker itself if it can run in a setup, or else one that can."""
    return WITH_SHARDS.get(name, "histories") if "shards" in setup else name


def choose_faults(seconds: float, runs_left: int, so_far: Counter[str], random: Random) -> list[str]:
    """Return all faults if they fit into a run, else those that have happened least."""
    faults = [fault for fault in FAULTS if fault != "clock"]
    random.shuffle(faults)
    share_of_the_rest = math.ceil(sum(not so_far[fault] for fault in faults) / runs_left)
    return sorted(sorted(faults, key=so_far.__getitem__)[: max(1, share_of_the_rest, int(seconds / FAULT_S))])


def print_totals(reports: list[Report], seconds: float) -> None:
    operations: Counter[str] = Counter()
    for report in reports:
        operations[report.plan.checker] += report.operations.total()
    print(f"\n{len(reports)} runs in {seconds / 60:.1f} minutes, {sum(not each.passed for each in reports)} failed")
    print(f"operations: {counted(operations)}")
    if retried := [report.operations for report in reports if report.plan.checker == "retries"]:
        print(f"of the checker retries: {counted(sum(retried, Counter()))}")
    print(f"faults: {counted(sum((report.faults for report in reports), Counter()))}")
    print(f"violations: {sum(len(report.violations) for report in reports)}")
    print(f"digests: equal in {sum(report.digests_are_equal for report in reports)} of {len(reports)} runs")
    print(f"defects in the logs: {sum(len(report.defects) for report in reports)}")


def main() -> int:
    arguments = parse_arguments()
    needs_redis = "redis-comparison" in arguments.checkers
    if absent := tools.missing(tools.HISTORIES, *[tools.REDIS_SERVER, tools.REDIS_8_SERVER] * needs_redis):
        sys.exit(absent)
    # Ends the nodes too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended by SIGTERM"))
    # Nodes start dozens of times, and would compile every module each time.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    began = time.monotonic()
    total_s = arguments.minutes * 60
    count = max(len(arguments.checkers), len(arguments.setups), int(total_s / RUN_S))
    pairs = pair_up(arguments.checkers, arguments.setups, count)
    pairs = [(checker_for(name, setup), setup) for name, setup in pairs]
    planned_s_per_share = total_s / sum(CHECKERS[name].SHARE_OF_TIME for name, _setup in pairs)
    reports: list[Report] = []
    for number, (checker, setup) in enumerate(pairs):
        seed, kind = arguments.seed + number, CHECKERS[checker]
        to_come = [CHECKERS[name] for name, _setup in pairs[number:]]
        left_s_per_share = (began + total_s - time.monotonic()) / sum(each.SHARE_OF_TIME for each in to_come)
        # Later runs make up for one that took too long, but each keeps half of its time, so that every checker counts.
        seconds = kind.SHARE_OF_TIME * max(left_s_per_share, planned_s_per_share / 2) - OVERHEAD_S
        faults = arguments.faults or kind.ONLY_FAULTS
        if not faults:
            so_far = sum((report.faults for report in reports), Counter())
            faults = choose_faults(seconds, sum(not each.ONLY_FAULTS for each in to_come), so_far, Random(seed))
        if not arguments.faults:
            faults = [*dict.fromkeys([*faults, *kind.REQUIRED_FAULTS, *OWN_FAULTS.get(setup, ())])]
        if "shards" in setup:
            faults = [fault for fault in faults if fault not in UNFIT_FAULTS]
        if "upgrade" in faults:
            # It could remove the last node of the release before the upgrade.
            faults = [fault for fault in faults if fault != "replace-member"]
        # The other checkers have no clients that only read.
        settings = ALL_SETUPS[setup] | ({} if checker == "histories" else {"local_share_min": 0})
        plan = Plan(checker, seconds, tuple(faults), seed, python=arguments.python, **settings)
        reports.append(report := run(plan))
        print(report, flush=True)
        if not report.passed:
            flags = f"--checkers {checker} --setups {setup} --seed {seed} --faults {' '.join(faults)}"
            print(f"  again: python -m tests.checkers --minutes {(seconds + OVERHEAD_S) / 60:.1f} {flags}", flush=True)
    print_totals(reports, time.monotonic() - began)
    return 0 if all(report.passed for report in reports) else 1


if __name__ == "__main__":
    sys.exit(main())
