"""One run: a new cluster, the clients of one checker, faults, and the verdict."""

from __future__ import annotations

import shutil
import tempfile
import time
from contextlib import ExitStack, nullcontext
from pathlib import Path
from random import Random

from tests.checkers.checker import Checker
from tests.checkers.cluster import Cluster, StuckError
from tests.checkers.coordination import Coordination
from tests.checkers.equality import Equality
from tests.checkers.faults import ALL_FAULTS, LINK_FAULTS, LONG_FAULTS, READING_FAULTS, Injector
from tests.checkers.histories import Histories, LateReads
from tests.checkers.local_reads import ReadCounter
from tests.checkers.plan import DEFECT_IN_LOG, Plan, Report
from tests.checkers.redis_comparison import RedisComparison
from tests.checkers.retries import Retries
from tests.checkers.shards import Operator, found_shards
from tests.checkers.shared_connections import SharedConnections
from tests.checkers.tools import BUILD

CHECKERS: dict[str, type[Checker]] = {
    "shared-connections": SharedConnections,
    "histories": Histories,
    "redis-comparison": RedisComparison,
    "equality": Equality,
    "coordination": Coordination,
    "retries": Retries,
    "late-reads": LateReads,
}
ATTEMPTS_OF_A_FAULT = 4
SEARCH_S = 400.0
"""How long a run waits for a planted bug. On a busy machine, few pauses hit a leader between append and commit."""


def run(plan: Plan, parent: Path = BUILD / "checkers") -> Report:
    """Carry out a plan in a new folder, which is kept unless the run passes."""
    parent.mkdir(parents=True, exist_ok=True)
    folder = Path(tempfile.mkdtemp(prefix=f"{plan.checker}-{plan.seed}-", dir=parent))
    report = Report(plan, folder)
    with ExitStack() as cleanup:
        with_proxy = not {*LINK_FAULTS, "cut-between-shards"}.isdisjoint(plan.faults)
        cluster = Cluster(plan, folder, cleanup, with_proxy=with_proxy)
        try:
            cluster.found()
            if plan.shards > 1:
                found_shards(cluster)
            _check(cluster, CHECKERS[plan.checker](cluster, report), report)
        except StuckError as error:
            report.add_violation("cluster is stuck", str(error))
        report.defects = [defect for shard in cluster.shards for defect in shard.defects()]
    if report.passed:
        shutil.rmtree(folder)
    else:
        (folder / "report.txt").write_text(f"{plan!r}\n{report}\n")
    return report


def _check(cluster: Cluster, checker: Checker, report: Report) -> None:
    checker.start()
    operator = Operator(cluster, report) if report.plan.shards > 1 else None
    _inject_faults(cluster, checker, report)
    if operator:
        operator.stop()
    checker.stop()
    checker.judge()
    report.require_effort(checker.OPERATIONS_PER_SECOND_MIN)
    cluster.wait_until_all_serve()
    report.digests = cluster.digests(cluster.nodes)
    for number, shard in enumerate(cluster.shards[1:], 1):
        if len({*(digests := shard.digests(shard.nodes)).values()}) > 1:
            report.add_violation("digests differ", f"in shard {number}: {digests}")


def _inject_faults(cluster: Cluster, checker: Checker, report: Report) -> None:
    """Go through the faults of the plan in random order, again and again, with a pause before each."""
    plan = report.plan
    random = Random(plan.seed)
    injectors = [Injector(shard, random, cluster.shards, report) for shard in cluster.shards]
    began = time.monotonic()
    # The first round is always finished. Wrong clocks come first in it, so that all other faults meet them.
    owed = sorted(random.sample(plan.faults, len(plan.faults)), key=lambda fault: fault.startswith("clock"))
    if "upgrade" in owed:
        # Half of the faults meet the mixed cluster, and half the upgraded one.
        owed.remove("upgrade")
        owed.insert(len(owed) // 2, "upgrade")
    further: list[str] = []
    reads = ReadCounter(cluster, report)

    def is_over() -> bool:
        report.seconds = time.monotonic() - began
        awaited = plan.until_found - report.kinds
        if DEFECT_IN_LOG in awaited and cluster.defects():
            awaited -= {DEFECT_IN_LOG}
        is_searching = awaited and report.seconds < SEARCH_S
        # However slow the machine is, shards have come and gone under the faults.
        has_moved = plan.shards == 1 or report.faults["remove-shard"] or "plan is stuck" in report.kinds
        return report.seconds >= plan.seconds and not owed and not is_searching and bool(has_moved)

    with (cluster.folder / "faults.log").open("w", buffering=1) as log:
        while not is_over():
            time.sleep(random.uniform(0.3, 1.5))
            if is_over() or not (owed or (plan.faults and plan.seconds)):
                continue
            further = further or random.sample(plan.faults, len(plan.faults))
            attempts, fault = (ATTEMPTS_OF_A_FAULT, owed.pop()) if owed else (1, further.pop())
            for _ in range(attempts):
                print(f"{time.strftime('%T', time.gmtime())} {time.monotonic() - began:.1f} s: {fault}", file=log)
                injector = random.choice(injectors) if plan.shards > 1 else injectors[0]
                injector.victim = "all"
                reads.collect()
                with checker.during_long_fault() if fault in LONG_FAULTS else nullcontext():
                    took_effect = ALL_FAULTS[fault](injector)
                place = f" in shard {injectors.index(injector)}" * (plan.shards > 1)
                print(f"    of {injector.victim}{place}, until {time.monotonic() - began:.1f} s", file=log)
                injector.cluster.wait_until_all_serve()
                reads.collect(discard=fault in READING_FAULTS)
                checker.after_fault()
                if took_effect:
                    report.faults[fault] += 1
                    break
    reads.collect()
