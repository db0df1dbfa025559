"""Write requirements.lock and requirements-dev.lock from what is installed in the running virtual environment.

With a key of LOCKS as argument, write that lock file instead. Each of those tool sets has its own virtual environment
under build/, and this script must then run with that environment's Python.

Guarantees: requirements.lock holds exactly the program's run-time dependencies, including transitive ones;
    requirements-dev.lock holds what the `dev` group of pyproject.toml adds. Each line pins one version, lines are
    sorted, and no index URL is written.
Leaves to the caller: putting the wanted versions into the environment first.
"""

import sys
import tomllib
from importlib.metadata import distribution
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).resolve().parents[2]
LOCKS = {
    "chart": (".ci/locks/chart-tools/requirements.lock", "Tools for the chart"),
    "user": (".ci/locks/user-tools/requirements.lock", "Third-party packages for the tests"),
    "arq": (".ci/locks/user-tools/arq.lock", "arq and what it needs"),
    "redis-om": (".ci/locks/user-tools/redis-om.lock", "Redis OM and what it needs"),
    "langgraph": (".ci/locks/user-tools/langgraph.lock", "LangGraph, RedisVL and what they need"),
    "mem0": (".ci/locks/user-tools/mem0.lock", "mem0 and what it needs"),
    "console": (".ci/locks/console-tools/requirements.lock", "Tools for the HTTP API"),
    "s3": (".ci/locks/s3-tools/requirements.lock", "The S3 server of tests"),
    "lint": (".ci/locks/lint-tools/requirements.lock", "The linter of Cython"),
    "wheel": (".ci/locks/wheel-tools/requirements.lock", "Tools for wheels"),
}
"""The lock file and its header text, for each dependency group in pyproject.toml."""


def closure(requirements: list[str]) -> dict[str, str]:
    """Return name and installed version of the requirements and of everything that they require."""
    pins: dict[str, str] = {}
    waiting = [Requirement(text) for text in requirements]
    while waiting:
        requirement = waiting.pop()
        if requirement.marker is not None and not requirement.marker.evaluate({"extra": ""}):
            continue
        name = canonicalize_name(requirement.name)
        installed = distribution(name)
        if not requirement.specifier.contains(installed.version, prereleases=True):
            raise SystemExit(f"{name} {installed.version} is installed, and {requirement} is wanted")
        if name not in pins:
            pins[name] = installed.version
            waiting.extend(Requirement(text) for text in installed.requires or ())
    return pins


def write(file_name: str, purpose: str, pins: dict[str, str]) -> None:
    """Write one lock file."""
    lines = [f"# {purpose}. Written by `make lock` from pyproject.toml; do not edit."]
    lines += [f"{name}=={version}" for name, version in sorted(pins.items())]
    (ROOT / file_name).write_text("\n".join(lines) + "\n")


def main() -> None:
    """Write the lock files for the virtual environment that runs this script."""
    declared = tomllib.loads((ROOT / "pyproject.toml").read_text())
    if sys.argv[1:]:
        (group,) = sys.argv[1:]
        write(*LOCKS[group], closure(declared["dependency-groups"][group]))
        return
    runtime = closure(declared["project"]["dependencies"])
    development = closure(declared["dependency-groups"]["dev"])
    added = {name: version for name, version in development.items() if name not in runtime}
    write("requirements.lock", "Run time", runtime)
    write("requirements-dev.lock", "Development, on top of requirements.lock", added)


if __name__ == "__main__":
    main()
