"""The backup job and the restore container of the chart, with a local S3 server."""

import http.client
from contextlib import closing
from pathlib import Path

import pytest

from tests.harness.backups import S3_PYTHON, s3_server
from tests.helm.charts import one
from tests.helm.pods import PodSet
from tests.manifest.namespace import Namespace


def options_for(part: str, endpoint: str) -> tuple[str, str]:
    values = {"url": "s3://backups/keys", "endpoint": endpoint, "region": "us-east-1", "existingSecret": "s3"}
    return "--set", "replicaCount=1," + ",".join(f"{part}.s3.{name}={value}" for name, value in values.items())


@pytest.mark.skipif(not S3_PYTHON.exists(), reason="needs .ci/install/s3_tools")
@pytest.mark.timeout(600)
def test_helm_pod_restores_from_s3_backup_made_by_backup_job(tmp_path: Path) -> None:
    namespace = Namespace(tmp_path)
    namespace.secrets["s3"] = {"AWS_ACCESS_KEY_ID": b"tester", "AWS_SECRET_ACCESS_KEY": b"secret-word"}
    with PodSet(tmp_path) as pods, s3_server(tmp_path / "s3.log") as endpoint:
        with closing(http.client.HTTPConnection(endpoint.removeprefix("http://"), timeout=120)) as store:
            store.request("PUT", "/backups")
            store.getresponse().read()
        pods.scale(1)
        (pod,) = pods.pods
        pod.wait_until_ready()
        pod.client().set("greeting", "hello")
        namespace.run(pods, one("CronJob", *options_for("backup", endpoint), "--set", "backup.enabled=true"))
        pod.kill()
        pod.lose_volume()
        namespace.run(pods, one("StatefulSet", *options_for("restore", endpoint)), "initContainers")
        pod.start()
        pod.wait_until_ready()
        assert pod.client().get("greeting") == b"hello"
