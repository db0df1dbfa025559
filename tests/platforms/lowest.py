"""Prints the lowest version of each dependency that the Python client allows, as pip's requirements."""

from __future__ import annotations

import tomllib
from pathlib import Path

from packaging.requirements import Requirement

ROOT = Path(__file__).resolve().parents[2]


def lowest_versions(project: Path, table: str = "project", key: str = "dependencies") -> list[str]:
    """Return NAME==VERSION for each requirement in a list of a project's pyproject.toml. Each has one lower bound."""
    pins = []
    for requirement in map(Requirement, tomllib.loads((project / "pyproject.toml").read_text())[table][key]):
        [version] = [bound.version for bound in requirement.specifier if bound.operator == ">="]
        pins.append(f"{requirement.name}=={version}")
    return pins


if __name__ == "__main__":
    print(*lowest_versions(ROOT / "clients/python"), sep="\n")
