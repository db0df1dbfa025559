"""Package metadata: each package has the licence and the right version, and its README has no broken links."""

from __future__ import annotations

import re
import runpy
import sys
import tomllib
from pathlib import Path
from typing import Final
from unittest import mock

import pytest

from compiled_modules import CannotBuildError, make_plan

ROOT: Final = Path(__file__).resolve().parents[1]
CLIENTS: Final = ("go", "node", "python")


def relative_links(text: str) -> list[str]:
    return re.findall(r"]\((?!https?:|#)([^)]+)\)", text)


@pytest.mark.parametrize("client", CLIENTS)
def test_each_client_package_has_the_text_of_the_licence(client: str) -> None:
    assert (ROOT / "clients" / client / "LICENSE").read_bytes() == (ROOT / "LICENSE").read_bytes()


@pytest.mark.parametrize("client", CLIENTS)
def test_client_readme_links_only_to_files_inside_its_package(client: str) -> None:
    folder = ROOT / "clients" / client
    assert [link for link in relative_links((folder / "README.md").read_text()) if not (folder / link).exists()] == []
    assert "../" not in "".join(relative_links((folder / "README.md").read_text()))


def test_server_package_description_is_readme_without_relative_links(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.chdir(ROOT)
    monkeypatch.setattr(sys, "path", sys.path.copy())
    with mock.patch("setuptools.setup") as setup:
        runpy.run_path("setup.py", run_name="__main__")
    text = setup.call_args.kwargs["long_description"]
    assert text.startswith("# Redan\n")
    assert relative_links((ROOT / "README.md").read_text()) != []
    assert relative_links(text) == []


def test_package_data_covers_every_non_code_file_type() -> None:
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["setuptools"]
    files = [path for path in (ROOT / "kvservice").rglob("*") if path.is_file() and "__pycache__" not in path.parts]
    read = {path.suffix for path in files} - {".h", ".py", ".pxd", ".pxi", ".pyx", ".so"}
    assert {f"*{suffix}" for suffix in read} == set(settings["package-data"]["*"])


def test_build_refuses_the_pythons_that_the_package_excludes(monkeypatch: pytest.MonkeyPatch) -> None:
    oldest = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["requires-python"].removeprefix(">=")
    monkeypatch.setattr(sys, "version_info", (3, int(oldest.removeprefix("3.")) - 1, 9))
    with pytest.raises(CannotBuildError, match=f"needs Python {oldest} or later"):
        make_plan()


@pytest.mark.parametrize(
    ("name", "pattern"),
    [
        ("helm/redan/Chart.yaml", r'^(?:version|appVersion): "?([^"\n]+)'),
        ("Dockerfile", r"^ARG VERSION=(.+)"),
        ("clients/python/pyproject.toml", r'^version = "(.+)"'),
        ("clients/java/pom.xml", r"^  <version>(.+)<"),
        ("clients/java/README.md", r"^  <version>(.+)<"),
        ("clients/node/package.json", r'^  "version": "(.+)"'),
        ("clients/node/package-lock.json", r'"name": "redan-client",\s+"version": "(.+)"'),
        ("clients/rust/Cargo.toml", r'^version = "(.+)"'),
        ("clients/rust/Cargo.lock", r'^name = "redan-client"\nversion = "(.+)"'),
        ("CHANGELOG.md", r"\A(?:(?!^## ).*\n)+## \[(.+)]"),
        ("README.md", r"/redan:(\S+)"),
        ("SECURITY.md", r"newest release, (\S+),"),
    ],
)
def test_version_in_chart_dockerfile_clients_and_docs_matches_pyproject(name, pattern):
    """A Go module has no version in its files."""
    version = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    assert set(re.findall(pattern, (ROOT / name).read_text(), re.MULTILINE)) == {version}
