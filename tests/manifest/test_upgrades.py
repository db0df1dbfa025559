"""The chart and the program of the latest release are upgraded pod by pod, with real processes."""

import pytest
import yaml

from replication.feature_level import NEWEST_LEVEL, OLDEST_SERVING_LEVEL
from tests.harness.waiting import until
from tests.helm.charts import CHART, released_chart, reusing_chart
from tests.helm.pods import PodSet
from tests.manifest.namespace import Namespace
from tests.manifest.revisions import Revision
from tests.released.programs import TODAY, released_program
from tests.released.releases import LATEST, level_of

pytestmark = pytest.mark.timeout(900)


@pytest.mark.parametrize(
    ("reuses", "values"),
    [
        (True, {}),
        (False, {"clusterSecret": {"enabled": False}, "settings": {"cluster_enabled": False, "client_scope": "node"}}),
    ],
    ids=["reused defaults", "values file without cluster secret"],
)
def test_helm_release_of_latest_version_is_upgraded_and_grows(tmp_path, reuses, values):
    (tmp_path / "values.yaml").write_text(yaml.safe_dump(values))
    options, namespace = ("--values", str(tmp_path / "values.yaml")), Namespace(tmp_path)
    chart = reusing_chart(tmp_path) if reuses else CHART
    with PodSet(tmp_path) as pods:
        Revision(pods, namespace, *options, chart=released_chart(tmp_path), program=released_program(LATEST)).install()
        assert pods.pods[0].client().incr("count") == 1

        new = Revision(pods, namespace, *options, chart=chart)
        for count, pod in enumerate(new.rollout(), 2):
            assert pod.client().incr("count") == count
            if count == 2:
                # The hooks and the entry point ask the pods of both versions.
                new.check()
                new.run_test()
                pod.kill()
                pod.lose_volume()
                pod.start()
                pod.wait_until_ready()
                assert "no other node" not in pod.log_path.read_text().rpartition("node_stopped")[2]
        until(lambda: {level_of(pod) for pod in pods.pods} == {NEWEST_LEVEL}, "the new feature level")

        Revision(pods, namespace, *options, "--set", "replicaCount=5", chart=chart).install()
        with pods.cluster_client(pods.pods[4]) as client:
            assert client.incr("count") == 5


def test_helm_release_steps_back_to_image_of_latest_version_while_its_level_is_held(tmp_path):
    latest, namespace = released_program(LATEST), Namespace(tmp_path)
    options = ("--set", f"replicaCount=1,clusterSecret.enabled=false,settings.feature_level_max={latest.level}")
    with PodSet(tmp_path) as pods:
        Revision(pods, namespace, *options, chart=released_chart(tmp_path), program=latest).install()
        assert pods.pods[0].client().incr("count") == 1
        chart = reusing_chart(tmp_path)
        for count, program in enumerate((TODAY, latest), 2):
            [pod] = Revision(pods, namespace, *options, chart=chart, program=program).rollout()
            assert (pod.client().incr("count"), level_of(pod)) == (count, latest.level)


def test_helm_hook_refuses_release_of_latest_version_that_has_not_finished_its_upgrade(tmp_path):
    held = ("--set", f"replicaCount=1,settings.feature_level_max={OLDEST_SERVING_LEVEL - 1}")
    namespace = Namespace(tmp_path)
    with PodSet(tmp_path) as pods:
        Revision(pods, namespace, *held, chart=released_chart(tmp_path), program=released_program(LATEST)).install()
        with pytest.raises(AssertionError, match="first finishes its upgrade"):
            Revision(pods, namespace, "--set", "replicaCount=1").check()
