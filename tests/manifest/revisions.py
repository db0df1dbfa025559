"""Revisions of a release, and the rollout from one to the next.

Guarantees: a pod keeps the settings, secrets and program of its revision until it is replaced, as in Kubernetes.
Leaves to the caller: creating the secrets that the values name.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from pathlib import Path

from tests.helm.charts import CHART, Manifest, node_files, one
from tests.helm.pods import Pod, PodSet
from tests.manifest.namespace import Namespace
from tests.released.programs import TODAY, Program

QUICK = ("--set", "shutdown.waitSeconds=0,settings.election_timeout_ms=2000")


class Revision:
    """A chart with its values and the program of its image."""

    def __init__(
        self, pods: PodSet, namespace: Namespace, *options: str, chart: Path = CHART, program: Program = TODAY
    ) -> None:
        self._pods, self._namespace = pods, namespace
        self._options, self._chart, self._program = (*QUICK, *options), chart, program
        self._mounts = Path(tempfile.mkdtemp(dir=pods.folder))
        namespace.mount(self.object("StatefulSet"), self._mounts)
        (self._mounts / "etc").mkdir()
        for name, text in node_files(*self._options, chart=chart).items():
            (self._mounts / "etc" / name).write_text(text)

    def object(self, kind: str, ends: str = "") -> Manifest:
        """Return the only object of a kind whose name has this ending."""
        return one(kind, *self._options, ends=ends, chart=self._chart)

    def start(self, ordinal: int) -> Pod:
        """Start a pod of this revision in place of the one that has stopped, or as a further one."""
        pods = self._pods
        pod = Pod(
            self.object("StatefulSet"), f"keys-redan-{ordinal}", pods.address_of(ordinal), pods.folder, self._mounts
        )
        if self._program is not TODAY:
            # The environment of a release has its packages, but not the program itself.
            (self._mounts / "redan").write_text('#!/bin/sh\nexec python -m kvservice "$@"\n')
            (self._mounts / "redan").chmod(0o755)
            pod.variables = {name: value for name, value in self._program.environment.items() if value}
            pod.variables["PATH"] = f"{self._mounts}:{Path(self._program.python).parent}:{os.environ['PATH']}"
            pod.variables["PYTHONPATH"] += f":{self._program.code}"
        pods.pods[ordinal : ordinal + 1] = [pod]
        pod.start()
        return pod

    def install(self) -> None:
        """Start the pods that do not exist yet, and wait until all are ready."""
        for ordinal in range(len(self._pods.pods), self.object("StatefulSet")["spec"]["replicas"]):
            self.start(ordinal)
        self._pods.wait_until_ready()

    def check(self) -> None:
        """Run the hook before an upgrade. It also succeeds if it reaches no node, but then it prints that."""
        hook = self.object("Pod", "-check")
        for kind in ("initContainers", "containers"):
            assert self._namespace.run(self._pods, hook, kind).stderr == ""

    def rollout(self) -> Iterator[Pod]:
        """Run the hook, and replace the pods from the highest ordinal down. Yield each new pod once it is ready."""
        self.check()
        for ordinal in reversed(range(len(self._pods.pods))):
            assert self._pods.pods[ordinal].delete() == 0
            pod = self.start(ordinal)
            self._pods.wait_until_ready()
            yield pod

    def run_test(self) -> None:
        """Do what `helm test` does."""
        assert "read over RESP" in self._namespace.run(self._pods, self.object("Pod", "-test")).stdout
