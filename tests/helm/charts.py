"""The chart as Helm renders it, and the tools that it is held against.

Guarantees: a tool that is not there skips the test that needs it, and says how to get it; a render is made once for
    each set of values. Nothing is sent to a cluster.
Leaves to the caller: asserting.
"""

from __future__ import annotations

import functools
import json
import os
import shutil
import subprocess
from pathlib import Path
from typing import Any, Final

import pytest
import yaml

from tests.harness.sizes import first_in_ci
from tests.released.releases import HERE, LATEST

ROOT: Final = Path(__file__).resolve().parents[2]
CHART: Final = ROOT / "helm" / "redan"
TOOLS: Final = ROOT / "build" / "chart-tools"
HELMS: Final = first_in_ci(("helm4", "helm3"))
CI_FILES: Final = tuple(sorted(path.name for path in (CHART / "ci").glob("*-values.yaml")))
RELEASE: Final = "keys"
NAMESPACE: Final = "shop"
KUBERNETES: Final = tuple(f"1.{minor}" for minor in range(29, 38))
OPERATOR_API: Final = "monitoring.coreos.com/v1"
CERT_MANAGER_API: Final = "cert-manager.io/v1"
CUSTOM_APIS: Final = (OPERATOR_API, CERT_MANAGER_API)
TOOL_SECONDS_MAX: Final = 240.0

Manifest = dict[str, Any]


def tool(name: str) -> str:
    """Return the path of a tool in build/chart-tools; skips the test where it is not."""
    path = TOOLS / name
    if not path.exists():
        pytest.skip(f"{name} is not in build/chart-tools; `make all-chart-tools` installs it where it can be had")
    return str(path)


def program(name: str) -> str:
    """Return the path of a program of this machine; skips the test where it is not."""
    found = shutil.which(name)
    if found is None:
        pytest.skip(f"there is no {name} on this machine")
    return found


def ran(*command: str, given: str = "", folder: Path | None = None) -> tuple[int, str]:
    """Run a program; return its exit code, and what it printed on both outputs."""
    # Nothing of the caller's settings for a cluster, and no proxy of his, reaches a tool.
    environment = {name: os.environ[name] for name in ("PATH", "HOME", "LANG") if name in os.environ}
    environment["GOGC"] = "400"  # Helm starts hundreds of times, and is quicker with fewer garbage collections.
    ended = subprocess.run(
        command,
        input=given,
        text=True,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        env=environment,
        cwd=folder,
        timeout=TOOL_SECONDS_MAX,
        check=False,
    )
    return ended.returncode, ended.stdout


@functools.cache
def rendered(helm: str, *options: str, chart: Path = CHART) -> str:
    """Return what `helm template` makes of the chart with these options."""
    code, text = ran(tool(helm), "template", RELEASE, str(chart), "--namespace", NAMESPACE, *options)
    assert code == 0, text
    return text


def released_chart(folder: Path) -> Path:
    """Put the chart of the latest release into a folder, and return it; skips the test where git lacks it."""
    command = [program("git"), "archive", "--prefix=released/", f"{LATEST}:helm/redan"]
    packed = subprocess.run(command, cwd=ROOT, capture_output=True, check=False)
    if packed.returncode:
        pytest.skip(f"git has no {LATEST} here: {packed.stderr.decode().strip()}")
    subprocess.run(["tar", "-x"], cwd=folder, input=packed.stdout, check=True)
    return folder / "released"


def reusing_chart(folder: Path) -> Path:
    """Return the chart as `helm upgrade --reuse-values` renders it: with the defaults of the latest release."""
    chart = shutil.copytree(CHART, folder / "redan")
    shutil.copyfile(HERE / LATEST / "chart-values.yaml", chart / "values.yaml")
    return chart


def ci_options(name: str) -> tuple[str, str]:
    """Return the options that render one file of ci/."""
    return "--values", str(CHART / "ci" / name)


def manifests(*options: str, helm: str = "helm4", chart: Path = CHART) -> list[Manifest]:
    """Return the objects that the chart renders to."""
    # The default loader, in Python, takes longer than Helm does.
    objects = yaml.load_all(rendered(helm, *options, chart=chart), yaml.CSafeLoader)
    return [found for found in objects if found is not None]


def one(kind: str, *options: str, ends: str = "", chart: Path = CHART) -> Manifest:
    """Return the only object of a kind whose name has this ending."""
    found = [
        manifest
        for manifest in manifests(*options, chart=chart)
        if manifest["kind"] == kind and manifest["metadata"]["name"].endswith(ends)
    ]
    assert len(found) == 1, f"{len(found)} of {kind} *{ends}"
    return found[0]


def all_ci_manifests() -> list[Manifest]:
    """Return what all files of ci/ render to, equal ones once."""
    seen = {
        json.dumps(manifest, sort_keys=True): manifest for name in CI_FILES for manifest in manifests(*ci_options(name))
    }
    return list(seen.values())


def pod_of(manifest: Manifest) -> Manifest | None:
    """Return the pod or the pod template of an object; None if it has none."""
    match manifest["kind"]:
        case "Pod":
            return manifest
        case "StatefulSet" | "Job":
            return dict(manifest["spec"]["template"])
        case "CronJob":
            return dict(manifest["spec"]["jobTemplate"]["spec"]["template"])
    return None


def pod_spec_of(manifest: Manifest) -> dict[str, Any] | None:
    """Return the specification of the pods of an object; None if it has none."""
    pod = pod_of(manifest)
    return dict(pod["spec"]) if pod else None


def node_files(*options: str, chart: Path = CHART) -> dict[str, str]:
    """Return the files in a node's /etc/redan, as the kubelet would project them."""
    objects = manifests(*options, chart=chart)
    pod = next(found for found in objects if found["kind"] == "StatefulSet")["spec"]["template"]
    (volume,) = [volume for volume in pod["spec"]["volumes"] if volume["name"] == "settings"]
    files = {}
    for source in volume["projected"]["sources"]:
        if "configMap" in source:
            files |= one("ConfigMap", *options, ends=source["configMap"]["name"], chart=chart)["data"]
        for item in source.get("downwardAPI", {}).get("items", ()):
            files[item["path"]] = pod["metadata"]["annotations"][item["fieldRef"]["fieldPath"].split("'")[1]]
    return files
