"""The console, `redan ctl status`, the metrics and the alarms show a half-done move, and a stuck parcel."""

from __future__ import annotations

import json
import sys

from prometheus_client.parser import text_string_to_metric_families

from tests.harness.process import NodeProcess
from tests.harness.shard_processes import ShardProcesses
from tests.kvservice.http.api import test_console
from tests.kvservice.http.api.calling import http_of

pytestmark = test_console.pytestmark

# Takes the place of `python -m kvservice`, so that the test need not wait a minute.
IMPATIENT = """
import runpy, sys
from kvservice.health import alarms
alarms.STUCK_SECONDS = alarms.OUTBOX_SECONDS = 1
alarms.KINDS["shard_unreachable"] = alarms.KINDS["shard_unreachable"]._replace(delay_s=1)
del sys.argv[1:4]
runpy.run_module("kvservice", run_name="__main__")
"""


def metrics_of(node):
    """Return the raised alarms, and the metrics of shards."""
    with http_of(node) as http:
        families = text_string_to_metric_families(http.get("/metrics").text)
        samples = [sample for family in families for sample in family.samples]
    alarms = {sample.labels["alarm"] for sample in samples if sample.name == "redan_alarms" and sample.value}
    figures = {it.name.removeprefix("redan_"): it.value for it in samples if it.name.startswith("redan_shard")}
    return alarms & {"shard_unreachable", "outbox", "plan_stuck"}, figures


def assert_shown(until, node, now, shards):
    def status_has_all():
        _, said = NodeProcess.redan("ctl", "status", "--endpoint", node.grpc_endpoint)
        return all(text in said for text in now)

    until(status_has_all, f"the status to say {now}")
    test_console.play("shards", {"n1": node}, TEXTS=json.dumps({"now": now, "shards": shards}))


def test_stuck_slot_move_is_shown_in_status_console_and_metrics_until_it_resumes(tmp_path):
    with ShardProcesses(tmp_path) as cluster:
        source, until = cluster[0]["n1"], cluster[0].until
        source.stop()
        source.wrapper = (sys.executable, "-c", IMPATIENT)
        source.start().client().mset({f"key{number}": bytes(10_000) for number in range(1000)})
        cluster.prepare()
        cluster.start(1)
        target = cluster[1]["n1"]

        def restart_target(**environment):
            # With a last snapshot, so that no replayed parcel reaches the crash point.
            if target.is_running:
                target.stop()
            target.environment = environment
            target.launch()

        restart_target(REDAN_MAXMEMORY="2mb")
        target.wait_until_ready()
        cluster.shard_ctl("add", "1", "--no-wait")
        until(lambda: "no room" in cluster.shard_ctl("list", "-o", "json"), "the target to be full")
        # Nobody asks meanwhile: a node must notice by itself.
        source.wait_for_events("alarm_raised")
        until(lambda: metrics_of(source)[0] == {"plan_stuck"}, "the alarm")
        figures = metrics_of(source)[1]
        left = int(figures["shards_slots_to_move"])
        assert 0 < left < 8192
        assert (figures["shard_slots"], figures["shards_plan_done"]) == (8192 + left, 0)
        until(lambda: 0 < metrics_of(target)[1]["shards_slots_to_move"] <= left, "the target to show it too")
        reason = "shard 1 has no room below its maxmemory"
        now = ["slots have yet to move", "Slots do not move", reason]
        assert_shown(until, source, now, ["slots yet to move", reason])

        restart_target(REDAN_CRASH_POINT="move-loaded")
        until(lambda: not target.is_running, "the target to die of a parcel")
        until(lambda: metrics_of(source)[0] == {"plan_stuck", "outbox", "shard_unreachable"}, "the alarms")
        figures = metrics_of(source)[1]
        assert figures["shards_unreachable"] == 1 <= figures["shard_outbox_seconds"]
        held = int(figures["shard_outbox_slots"])
        now = ["Shard 1 is unreachable", f"{held} slots have not arrived at their new shard"]
        assert_shown(until, source, now, [f"sending {held} slots for", target.peer_address])

        restart_target()
        until(lambda: metrics_of(source)[1]["shards_plan_done"], "the plan to be done")
        alarms, figures = metrics_of(source)
        assert (alarms, figures["shard_slots"], figures["shard_outbox_slots"]) == (set(), 8192, 0)
