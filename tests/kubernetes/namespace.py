"""A namespace that the drill has created, and the commands that run in it.

Guarantees: kubectl and helm use the kubeconfig that was given and no other, whatever the environment says. Their
    default namespace is this one, so a command that names none cannot touch the user's own.
"""

from __future__ import annotations

import json
import os
import secrets
import shutil
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
SECONDS_MAX = 300


class StepFailed(Exception):  # noqa: N818
    pass


def expect(condition: object, complaint: str) -> None:
    if not condition:
        raise StepFailed(complaint)


def wait_until(condition: Callable[[], object], what: str):
    """Return the first true result of a condition."""
    deadline = time.monotonic() + SECONDS_MAX
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise StepFailed(f"waited {SECONDS_MAX} s for {what}")
        time.sleep(1)
    return result


class Namespace:
    def __init__(self, kubeconfig: Path, folder: Path) -> None:
        self.name = f"redan-drill-{secrets.token_hex(3)}"
        self.folder = folder / self.name
        """The working directory of commands; it also gets their log."""
        shutil.copytree(ROOT / "helm" / "redan", self.folder / "helm" / "redan")
        # HELM_KUBEAPISERVER and the like would take precedence over the kubeconfig.
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("HELM_")}
        self.environment["KUBECONFIG"] = str(kubeconfig)
        context = json.loads(self.run("kubectl config view --minify --output jsonpath='{.contexts[0].context}'"))
        own = {
            "current-context": self.name,
            "contexts": [{"name": self.name, "context": context | {"namespace": self.name}}],
        }
        (self.folder / "context").write_text(json.dumps({"apiVersion": "v1", "kind": "Config"} | own))
        self.environment["KUBECONFIG"] = f"{self.folder / 'context'}{os.pathsep}{kubeconfig}"
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.create({"kind": "Namespace", "metadata": {"name": self.name, "labels": labels}})

    def attempt(self, script: str, given: str = "") -> subprocess.CompletedProcess[str]:
        """Run shell commands up to the first that fails."""
        began = time.strftime("%H:%M:%S", time.gmtime())
        ended = subprocess.run(
            ["timeout", str(3 * SECONDS_MAX), "bash", "-e", "-o", "pipefail", "-c", script],
            input=given,
            cwd=self.folder,
            env=self.environment,
            capture_output=True,
            text=True,
            check=False,
        )
        if not script.startswith("kubectl get"):
            with (self.folder / "commands.log").open("a") as log:
                log.write(f"{began} exit {ended.returncode}: {script[:1000].strip()}\n{ended.stderr}")
        return ended

    def run(self, script: str, given: str = "") -> str:
        """Run shell commands that have to succeed, and return their output."""
        ended = self.attempt(script, given)
        if ended.returncode:
            said = (ended.stdout + ended.stderr)[-2000:]
            raise StepFailed(f"exit code {ended.returncode}: {script[:500]}\n{said}")
        return ended.stdout

    def get(self, what: str):
        return json.loads(self.run(f"kubectl get {what} --output json"))

    def create(self, manifest: dict) -> None:
        self.run("kubectl create --filename -", json.dumps({"apiVersion": "v1"} | manifest))

    def start_shell_pod(self, name: str, image: str, claim: str = "") -> None:
        """Start a pod that only waits for `kubectl exec`, with a claim at /data if one is named."""
        container = {
            "name": "shell",
            "image": image,
            "command": ["sleep", "7200"],
            "resources": {"requests": {"cpu": "100m"}},
            "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
            "volumeMounts": [{"name": "data", "mountPath": "/data"}],
        }
        volume = {"persistentVolumeClaim": {"claimName": claim}} if claim else {"emptyDir": {}}
        spec = {
            "containers": [container],
            "volumes": [{"name": "data"} | volume],
            "automountServiceAccountToken": False,
            "terminationGracePeriodSeconds": 1,
            "securityContext": {"runAsNonRoot": True, "fsGroup": 10001, "seccompProfile": {"type": "RuntimeDefault"}},
        }
        wait_until(lambda: self.run("kubectl get serviceaccount default --ignore-not-found"), "the service account")
        self.create({"kind": "Pod", "metadata": {"name": name}, "spec": spec})

    def wait_for_pods(self, *names: str) -> None:
        self.run(f"kubectl wait pod {' '.join(names)} --for condition=Ready --timeout {SECONDS_MAX}s")

    def save_logs(self) -> None:
        self.attempt("""
            kubectl get pods,pvc --output wide >objects.log
            kubectl events >events.log
            for pod in $(kubectl get pods --output jsonpath='{.items[*].metadata.name}'); do
              kubectl logs "$pod" --all-containers --previous >"$pod.log" 2>/dev/null || true
              kubectl logs "$pod" --all-containers >>"$pod.log" 2>&1 || true
            done
        """)

    def delete(self) -> None:
        self.run(f"kubectl delete namespace {self.name} --wait=false --ignore-not-found")
