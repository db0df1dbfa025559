"""Every name that users of the latest release may have in their scripts, settings and dashboards still exists.

The exceptions are the names that the changelog lists, as code, under "Removed" of the version under development.
"""

from __future__ import annotations

import json
import re
import urllib.request
from collections.abc import Iterable, Iterator, Mapping
from functools import reduce
from operator import getitem
from pathlib import Path
from typing import Any

import pytest
import yaml

from kvservice.cli.program import run_command
from tests.harness.backups import endpoint_of
from tests.harness.process import ROOT, NodeProcess
from tests.harness.waiting import until
from tests.released.releases import HERE, LATEST

RELEASE = HERE / LATEST
CHART = ROOT / "helm" / "redan"
# The example files show each default commented out, as `#name = value` or `#REDAN_NAME=value`. A remark may follow.
SHOWN_DEFAULT = re.compile(r"^#([A-Za-z_]+)( = |=)(.*?)(?:  # .*)?$", re.MULTILINE)
PROSE = {"description", "summary", "title", "example", "examples", "tags"}

# A secret is given either directly or in a file, never both ways at once.
secrets_each_way = pytest.mark.parametrize("secrets_in", ["settings", "files"])


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    """Return a node of the current version that has served a write and a read."""
    with NodeProcess(tmp_path_factory.mktemp("node")) as node:
        with node.client() as client:
            client.set("key", "value")
            assert client.get("key") == b"value"
        yield node


def lines(name: str) -> list[str]:
    return (RELEASE / name).read_text().splitlines()


def fetched(node: NodeProcess, path: str) -> str:
    with urllib.request.urlopen(f"http://{endpoint_of(node, 'admin')}{path}", timeout=30) as response:
        return response.read().decode()


def removed_names(changelog: str) -> set[str]:
    """Return the names that the unreleased version of a changelog removes."""
    unreleased = re.search(r"^## [^\n]*Unreleased$(.*?)(?=^## |\Z)", changelog, re.MULTILINE | re.DOTALL)
    removed = unreleased and re.search(r"^### Removed$(.*?)(?=^### |\Z)", unreleased[1], re.MULTILINE | re.DOTALL)
    return set(re.findall(r"`([^`]+)`", removed[1])) if removed else set()


REMOVED = removed_names((ROOT / "CHANGELOG.md").read_text())


def gone(offered: Iterable[str], today: Iterable[str], removed: Iterable[str] = REMOVED) -> list[str]:
    """Return the lines that are missing today, except those that are a removed name, or begin with one."""
    beginnings = tuple(name + separator for name in removed for separator in " :./")
    return sorted(line for line in set(offered) - set(today) if not f"{line} ".startswith(beginnings))


def test_name_may_be_missing_only_if_the_unreleased_version_lists_it_as_removed() -> None:
    changelog = (
        "## [2.0.0] - Unreleased\n### Removed\n- `old` and `redan ctl --old`\n### Fixed\n- `fixed`\n"
        "## [1.0.0]\n### Removed\n- `ancient`\n"
    )
    offered = ["old", "old gauge", "old.inner: str", "older", "redan ctl --old", "fixed", "ancient", "kept"]
    assert gone(offered, ["kept"], removed_names(changelog)) == ["ancient", "fixed", "older"]
    assert removed_names(changelog.replace(" - Unreleased", "")) == set()


def settings_shown(example: Path, secrets_in: str, folder: Path) -> list[str]:
    """Return the settings that an example file lists, each with the default of its release."""
    shown = {name: (between, value) for name, between, value in SHOWN_DEFAULT.findall(example.read_text())}
    for name in [name for name in shown if name.lower().endswith("_file")]:
        if secrets_in == "settings":
            del shown[name]
            continue
        secret = folder / name
        secret.write_text("user app on nopass" if "acl_users" in name.lower() else "a secret that is long enough")
        quote = shown[name][1][:1]
        shown[name] = (shown[name][0], f"{quote}{secret}{quote}")
        del shown[name[: -len("_file")]]
    return [f"{name}{between}{value}" for name, (between, value) in shown.items() if not is_removed(name, value)]


def is_removed(name: str, value: str) -> bool:
    """Return whether the changelog lists a setting as removed, or this value of it, as in `setting = value`."""
    return bool({name, "{} = {}".format(name.removeprefix("REDAN_").lower(), value.strip('"'))} & REMOVED)


def help_of(capsys: pytest.CaptureFixture[str], *command: str) -> set[str]:
    """Return the flags that the help of a command names."""
    capsys.readouterr()
    assert run_command([*command, "--help"]) == 0
    return set(re.findall(r"(?<![\w-])--[a-z][a-z-]*", capsys.readouterr().out))


def test_every_command_of_latest_release_still_exists(node: NodeProcess) -> None:
    names = lines("commands.txt")
    with node.client() as client:
        answers = client.execute_command("COMMAND INFO", *names)
    assert gone(names, (answer[0].decode() for answer in answers if answer)) == []


def test_every_info_field_of_latest_release_still_exists(node: NodeProcess) -> None:
    with node.client() as client:
        # The parser of redis-py renames the field `module`.
        client.set_response_callback("INFO", lambda text, **_: re.findall(r"^([^:\n]+):", text.decode(), re.MULTILINE))
        assert gone(lines("info-fields.txt"), client.info("everything")) == []


def test_every_metric_of_latest_release_still_exists_with_same_type(node: NodeProcess) -> None:
    def lacking() -> list[str]:
        today = re.findall(r"^# TYPE (.+)$", fetched(node, "/metrics"), re.MULTILINE)
        return gone(lines("metrics.txt"), today)

    # The disk metrics appear only after the node has first checked its disk.
    until(lambda: not lacking(), lambda: f"missing: {lacking()}")


def test_config_get_returns_every_setting_of_latest_release(node: NodeProcess) -> None:
    with node.client() as client:
        assert gone(lines("config-names.txt"), client.config_get("*")) == []


def test_http_api_is_backward_compatible_with_openapi_document_of_latest_release(node: NodeProcess) -> None:
    assert breaks(json.loads((RELEASE / "openapi.json").read_text()), json.loads(fetched(node, "/openapi.json"))) == []


def test_openapi_compatibility_check_detects_breaking_changes() -> None:
    text = (RELEASE / "openapi.json").read_text()
    for before, after in (
        ('"/v1/keys"', '"/v2/keys"'),
        ('"name": "prefix"', '"name": "start"'),
        ('"ttl_ms": {', '"ttl": {'),
        ('"type": "integer"', '"type": "string"'),
        ('"required": false', '"required": true'),
        ('"required": [\n', '"required": ["more",\n'),
    ):
        assert breaks(json.loads(text), json.loads(text.replace(before, after))), after


def breaks(offered: dict[str, Any], today: dict[str, Any]) -> list[str]:
    """Return the statements that an OpenAPI document has lost, and its new requirements for requests."""
    old, new = set(facts(offered)), set(facts(today))
    requests = {fact for fact in new - old if "/requestBody/" in fact or "/parameters/" in fact}
    required = {fact for fact in requests if re.search(r"/required(/=.*|=True)$", fact)}
    # A required field of a new route or of a new optional object breaks no existing client.
    known = {fact.rpartition("/")[0] for fact in old}
    return gone(old, new) + sorted(
        fact for fact in required if (fact.rpartition("/parameters/")[0] or fact.rpartition("/required")[0]) in known
    )


def facts(document: dict[str, Any]) -> Iterator[str]:
    """Yield each statement about a route as `/v1/keys/get/parameters/limit/schema/type=integer`, without prose."""

    def walk(value: Any, path: str, within: frozenset[str]) -> Iterator[str]:
        if isinstance(value, list):
            for item in value:
                yield from walk(item, f"{path}/{item.get('name', '') if isinstance(item, dict) else ''}", within)
        elif not isinstance(value, dict):
            yield f"{path}={value}"
        else:
            for name, inner in value.items():
                if name == "$ref" and inner not in within:
                    yield from walk(reduce(getitem, inner.split("/")[1:], document), path, within | {inner})
                elif name not in PROSE or path.endswith("/properties"):
                    yield f"{path}/{name}"
                    yield from walk(inner, f"{path}/{name}", within)

    return walk(document["paths"], "", frozenset())


@pytest.mark.parametrize("command", [("serve",), ("config", "print")], ids=" ".join)
def test_serve_and_config_print_keep_every_flag_of_latest_release(
    command: tuple[str, ...], capsys: pytest.CaptureFixture[str]
) -> None:
    assert gone(lines("serve-flags.txt"), help_of(capsys, *command)) == []


def test_cli_subcommands_keep_every_flag_of_latest_release(capsys: pytest.CaptureFixture[str]) -> None:
    offered = [line.split() for line in lines("cli-flags.txt")]
    commands = {tuple(words[1:-1]) for words in offered}
    today = {" ".join(("redan", *command, flag)) for command in commands for flag in help_of(capsys, *command)}
    assert gone(map(" ".join, offered), today) == []


@secrets_each_way
def test_node_accepts_every_toml_setting_of_latest_release(secrets_in: str, tmp_path: Path) -> None:
    file = tmp_path / "redan.toml"
    file.write_text("\n".join(settings_shown(RELEASE / "redan.toml", secrets_in, tmp_path)))
    with NodeProcess(tmp_path, "--config", str(file)) as node:
        assert node.is_running


@secrets_each_way
def test_node_accepts_every_environment_variable_of_latest_release(secrets_in: str, tmp_path: Path) -> None:
    node = NodeProcess(tmp_path)
    shown = settings_shown(RELEASE / "env.example", secrets_in, tmp_path)
    node.environment = dict(line.split("=", 1) for line in shown)
    with node:
        assert node.is_running


def test_helm_chart_keeps_every_value_of_latest_release_with_same_type() -> None:
    offered = yaml.safe_load((RELEASE / "chart-values.yaml").read_text())
    today = yaml.safe_load((CHART / "values.yaml").read_text())
    assert gone(paths(offered), paths(today)) == []


def paths(values: Mapping[str, Any], before: str = "") -> Iterator[str]:
    """Yield each value as `resources.limits: dict`, including the values that contain others."""
    for name, value in values.items():
        yield f"{before}{name}: {type(value).__name__}"
        if isinstance(value, Mapping):
            yield from paths(value, f"{before}{name}.")
