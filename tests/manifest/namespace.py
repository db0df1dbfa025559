"""The secrets and claims of a namespace, and the containers that run once: hooks, jobs and init containers.

Guarantees: a container gets the command, variables and mounts of its manifest, and of a secret only the keys that its
    volume names. A secret or key that is missing fails the test.
Leaves to the caller: the nodes (tests/helm/pods).
"""

from __future__ import annotations

import re
import tempfile
from pathlib import Path
from subprocess import CompletedProcess

from helm.redan.files import make_secret
from tests.helm.charts import Manifest, pod_spec_of
from tests.helm.pods import CLUSTER_SECRET, PASSWORD, PodSet


class Namespace:
    """What releases share."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self.secrets = {
            "keys-redan-auth": {"password": PASSWORD.encode()},
            "keys-redan-cluster": {"cluster-secret": CLUSTER_SECRET.encode()},
        }

    def make_secrets(self, job: Manifest) -> None:
        """Add the secrets that the chart's job would send to the API, unless they exist."""
        for name, files in make_secret.wanted(make_secret.parse(pod_spec_of(job)["containers"][0]["args"])):
            self.secrets.setdefault(name, files)

    def mount(self, manifest: Manifest, folder: Path, kind: str = "containers") -> dict[str, Path]:
        """Write a container's secrets into a folder, as PodSet names them. Return the place of each mount."""
        spec = pod_spec_of(manifest)
        volumes = {volume["name"]: volume for volume in spec.get("volumes", ())}
        places = {}
        for mount in spec[kind][0].get("volumeMounts", ()):
            volume, path = volumes.get(mount["name"], {}), mount["mountPath"]
            if secret := volume.get("secret"):
                places[path] = folder / path.replace("/run/secrets/redan", "secrets")
                places[path].mkdir(exist_ok=True)
                for item in secret["items"]:
                    new = places[path] / "new"
                    new.write_bytes(self.secrets[secret["secretName"]][item["key"]])
                    new.replace(places[path] / item["path"])
            elif claim := volume.get("persistentVolumeClaim"):
                places[path] = self._folder / claim["claimName"]
                (places[path] / "lost+found").mkdir(parents=True, exist_ok=True)
        return places

    def run(self, pods: PodSet, manifest: Manifest, kind: str = "containers", *more: str) -> CompletedProcess[str]:
        """Run the containers of an object, which have to succeed. /data is the volume of a StatefulSet's first pod."""
        places = self.mount(manifest, Path(tempfile.mkdtemp(dir=self._folder)), kind)
        places["/data"] = pods.folder / f"{manifest['metadata']['name']}-0"

        def placed(text: str) -> str:
            return re.sub(r"^/data$|^/backup|/run/secrets/[\w-]+", lambda found: str(places[found[0]]), text)

        for container in pod_spec_of(manifest)[kind]:
            variables = [f"{variable['name']}={placed(self._value(variable))}" for variable in container.get("env", ())]
            ended = pods.execute("env", *variables, *container["command"], *map(placed, container["args"]), *more)
            assert ended.returncode == 0, ended.stdout + ended.stderr
        return ended

    def _value(self, variable: Manifest) -> str:
        if "value" in variable:
            return variable["value"]
        source = variable["valueFrom"]["secretKeyRef"]
        return self.secrets[source["name"]][source["key"]].decode()
