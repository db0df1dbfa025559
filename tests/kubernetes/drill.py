"""What the steps share: the release under test, the clients that write to it, and the report.

Guarantees: after each measured action, every write that the release has ever acknowledged is read from each ready pod.
    Pauses are reported and never fail a step, because they depend on the machine.
"""

from __future__ import annotations

import itertools
import json
import secrets
import shlex
import subprocess
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.kubernetes.namespace import SECONDS_MAX, Namespace, expect
from tests.kubernetes.release import Release, is_ready

LOAD = ("kubectl", "exec", "--stdin", "clients", "--", "python", "-c", Path(__file__).with_name("load.py").read_text())
PLANNED_PAUSE_SECONDS = 1.0


def longest_pause(times: list[float], seconds: float) -> float:
    """Return the longest time without an acknowledgement, including the time before the first and after the last."""
    return max(after - before for before, after in itertools.pairwise(sorted([0, *times, seconds])))


def summary(written: dict, is_planned: bool) -> list[str]:
    """Describe what the clients saw, from the result of ``load.write``."""
    by_client = [[at for at, _ in writes] for writes in written["acknowledged"].values()]
    nobody = longest_pause(list(itertools.chain(*by_client)), written["seconds"])
    slowest = max(longest_pause(times, written["seconds"]) for times in by_client)
    remark = " (LONG for a planned step)" if is_planned and nobody > PLANNED_PAUSE_SECONDS else ""
    errors = defaultdict(list)
    for at, text in written["errors"]:
        errors[text[:80]].append(at)
    return [
        f"took {written['seconds']:.0f} s; nobody served for {nobody:.2f} s{remark}, one client for {slowest:.2f} s",
        *(f"{len(times)} x {text} (from {times[0]:.1f} to {times[-1]:.1f} s)" for text, times in errors.items()),
    ]


class Drill:
    def __init__(self, kubeconfig: Path, image: str, released_image: str, folder: Path) -> None:
        self.image = image
        self.released_image = released_image
        self._kubeconfig = kubeconfig
        self._folder = folder
        self.namespaces: list[Namespace] = []
        self.release: Release | None = None

    def new_release(self) -> Release:
        """Return a release that is not installed yet, in a new namespace with a pod for its clients."""
        namespace = Namespace(self._kubeconfig, self._folder)
        self.namespaces.append(namespace)
        namespace.start_shell_pod("clients", self.image)
        namespace.wait_for_pods("clients")
        self.release = Release(namespace)
        return self.release

    def running(self, replicas: int) -> Release:
        """Return the release that the last step left, or a new one, with so many nodes."""
        if self.release is None:
            self.new_release().install(self.image, replicas)
        elif self.release.replicas() != replicas:
            with self.under_writes(f"resize to {replicas}"):
                self.release.resize(replicas)
        return self.release

    def delete_namespaces(self) -> None:
        self.release = None
        while self.namespaces:
            self.namespaces.pop().delete()

    @contextmanager
    def under_writes(self, action: str, is_planned: bool = True) -> Iterator[Callable[[str], None]]:
        """Write through the Service during an action. Yields a function that gives the clients another password."""
        release = self.release
        task = {"write": {"host": release.host, "password": release.password(), "prefix": secrets.token_hex(4)}}
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        with subprocess.Popen(LOAD, env=release.namespace.environment, **pipes) as clients:

            def send(line: str) -> None:
                print(line, file=clients.stdin, flush=True)

            try:
                send(json.dumps(task))
                expect(clients.stdout.readline() == "writing\n", "the clients did not start")
                # Load before and after the action, so that a pause at either end is measured in full.
                time.sleep(0.5)
                yield send
                time.sleep(1)
                written = json.loads(clients.communicate("stop\n", SECONDS_MAX)[0])
            finally:
                clients.kill()
        print(f"  {action}: " + "\n    ".join(summary(written, is_planned)), flush=True)
        expect(all(written["acknowledged"].values()), "a client was never served")
        release.acknowledged += [key for writes in written["acknowledged"].values() for _, key in writes]
        self.check_writes()

    def accepts(self, password: str) -> bool:
        task = {"read": {"hosts": {"the Service": self.release.host}, "password": password, "keys": []}}
        ended = self.release.namespace.attempt(shlex.join(LOAD), json.dumps(task) + "\n")
        expect(ended.returncode == 0 or "WRONGPASS" in ended.stderr, ended.stderr)
        return ended.returncode == 0

    def check_writes(self) -> None:
        release = self.release
        hosts = {name: pod["status"]["podIP"] for name, pod in release.pods().items() if is_ready(pod)}
        task = {"hosts": hosts | {"the Service": release.host}, "password": release.password()}
        asked = json.dumps({"read": task | {"keys": release.acknowledged}})
        for name, missing in json.loads(release.namespace.run(shlex.join(LOAD), asked + "\n")).items():
            expect(not missing, f"{name} lacks {len(missing)} acknowledged writes, such as {missing[:5]}")
        print(f"    all {len(release.acknowledged)} acknowledged writes are on {len(hosts)} ready pods", flush=True)
