"""A Helm release of the chart, named as in its README, and what an operator can see of it."""

from __future__ import annotations

import base64
import json
import re

from tests.kubernetes.namespace import ROOT, SECONDS_MAX, Namespace, expect, wait_until

OPERATIONS = ROOT / "helm" / "redan" / "OPERATIONS.md"
NODES = "--selector app.kubernetes.io/instance=keys,app.kubernetes.io/component=node"
WAIT = f"--wait --timeout {SECONDS_MAX}s"
# Shorter waits than the chart's, and requests that leave room for seven pods and their hooks on two cores.
QUICK = (
    "minReadySeconds=1,shutdown.waitSeconds=2,probes.startup.periodSeconds=1,probes.readiness.periodSeconds=1,"
    "resources.requests.cpu=100m,resources.requests.memory=128Mi"
)


def documented(heading: str) -> list[str]:
    """Return the code blocks of a section of the chart's OPERATIONS.md."""
    section = re.search(rf"^#+ {heading}\n(.*?)(?=^#+ |\Z)", OPERATIONS.read_text(), re.MULTILINE | re.DOTALL)
    assert section, f"{OPERATIONS} has no section {heading!r}"
    return re.findall(r"^ *```\w*\n(.*?)^ *```$", section[1], re.MULTILINE | re.DOTALL)


def is_ready(pod: dict) -> bool:
    conditions = {condition["type"]: condition["status"] for condition in pod["status"].get("conditions", ())}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


def image_values(image: str) -> str:
    repository, _, tag = image.rpartition(":")
    return f"--set-string image.repository={repository},image.tag={tag}"


class Release:
    def __init__(self, namespace: Namespace, name: str = "keys") -> None:
        self.namespace = namespace
        self.name = name
        self.host = f"{name}-redan.{namespace.name}.svc"
        self.acknowledged: list[str] = []
        """Every key that a client has written successfully since the release was installed."""

    def install(self, image: str, replicas: int, chart: str = "helm/redan") -> None:
        values = f"{image_values(image)} --set {QUICK},replicaCount={replicas}"
        self.namespace.run(f"helm install {self.name} {chart} {values} {WAIT}")
        self.wait_until_healthy(replicas)

    def upgrade(self, options: str) -> None:
        self.namespace.run(f"helm upgrade {self.name} helm/redan --reuse-values {WAIT} {options}")

    def resize(self, replicas: int) -> None:
        self.upgrade(f"--set replicaCount={replicas}")
        self.wait_until_healthy(replicas)

    def follow(self, commands: str, replicas: int = 3) -> None:
        """Run commands of OPERATIONS.md in this release's namespace, and wait for the result."""
        self.namespace.run(re.sub(r"--namespace [\w-]+", f"--namespace {self.namespace.name}", commands))
        self.wait_until_healthy(replicas)

    def replicas(self) -> int:
        return self.namespace.get(f"statefulset {self.name}-redan")["spec"]["replicas"]

    def pods(self) -> dict[str, dict]:
        pods = self.namespace.get(f"pods {NODES.replace('keys', self.name)}")["items"]
        return {pod["metadata"]["name"]: pod for pod in pods}

    def password(self) -> str:
        values = json.loads(self.namespace.run(f"helm get values {self.name} --all --output json"))
        return self.password_in(values["auth"]["existingSecret"] or f"{self.name}-redan-auth")

    def password_in(self, secret: str) -> str:
        return base64.b64decode(self.namespace.get(f"secret {secret}")["data"]["password"]).decode()

    def status(self, pod: str = "") -> dict:
        """Return what `redan ctl status` says in a pod. It exits with 1 whenever there is an alarm."""
        pod = pod or f"{self.name}-redan-0"
        ctl = "redan ctl status --output json --password-file /run/secrets/redan/password"
        return json.loads(self.namespace.attempt(f"kubectl exec {pod} -- {ctl}").stdout or "{}")

    def leader(self) -> str:
        return wait_until(lambda: self.status().get("leader"), "a leader")

    def wait_until_healthy(self, replicas: int) -> None:
        """Wait until exactly so many pods exist, of the newest revision and ready. They have to be the voters."""
        names = {f"{self.name}-redan-{ordinal}" for ordinal in range(replicas)}

        def is_rolled_out() -> bool:
            stateful_set, pods = self.namespace.get(f"statefulset {self.name}-redan"), self.pods()
            revisions = {pod["metadata"]["labels"]["controller-revision-hash"] for pod in pods.values()}
            return (
                stateful_set["status"].get("observedGeneration") == stateful_set["metadata"]["generation"]
                and revisions == {stateful_set["status"]["updateRevision"]}
                and pods.keys() == names
                and all(map(is_ready, pods.values()))
            )

        wait_until(is_rolled_out, f"{replicas} ready pods of the newest revision")
        # No waiting for the votes: the disruption budget counts a pod as soon as it is ready.
        nodes = wait_until(self.status, "the status")["nodes"]
        votes = {node["name"]: node.get("voter") and not node.get("quarantined") for node in nodes}
        expect(votes == dict.fromkeys(names, True), f"{replicas} pods are ready, but the votes are {votes}")
