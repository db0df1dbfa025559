"""Automatic checks of the documentation: generated pages are up to date, and everything that pages name exists."""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

from docs import generate, generate_monitoring, generate_settings
from docs.generate_commands import page
from kvservice.errors import RequestError
from kvservice.node.commands.registry import TABLE
from kvservice.node.info_fields import metrics
from kvservice.observability.logs import Event
from kvservice.protocol.table import CommandSpec, CommandTable
from kvservice.settings.config import SETTINGS

ROOT = Path(__file__).resolve().parents[1]
DOCUMENTS = sorted(
    path
    for pattern in (
        "*.md",
        "docs/**/*.md",
        "tests/*.md",
        "examples/*.md",
        "bench/*.md",
        "helm/redan/*.md",
        "clients/*/README.md",
    )
    for path in ROOT.glob(pattern)
    if not path.name.startswith(".")
)
RUN = ROOT / "docs/guides/run.md"
METRICS = ROOT / "docs/reference/metrics.md"
FENCE = re.compile(r"^```.*?^```$", re.MULTILINE | re.DOTALL)
LINK = re.compile(r"\[[^\]]*\]\(([^)\s]+)\)")
SPAN = re.compile(r"`([^`\n]+)`")
PYTHON_NAMES = {"redan_client", "redan_testing", "redan_cluster", "redan_single"}
INFO_FIELDS = {"redan_grpc_server", "redan_hot_path"}
NAMED_PAGE = re.compile(r"(docs/[\w/-]+\.md)(?:#([\w-]+))?")
BUILT = {"__pycache__", "build", "data", "dist", "node_modules", "target"}
PYTHON_FILE = re.compile(r"[a-z_/]+\.py")


def name_of(path: Path) -> str:
    """Return a document's id in pytest's parameters."""
    return str(path.relative_to(ROOT))


def prose_of(path: Path) -> str:
    """Return a document without its code blocks."""
    return FENCE.sub("", path.read_text(encoding="utf-8"))


def anchors_of(path: Path) -> set[str]:
    """Return the anchors that GitHub makes of the headings of a document."""
    headings = re.findall(r"^#+ (.+)$", prose_of(path), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def broken_links(path: Path) -> Iterator[str]:
    """Yield the links of a document that lead nowhere."""
    for link in LINK.findall(prose_of(path)):
        if "://" in link:
            continue
        name, _, anchor = link.partition("#")
        target = (path.parent / name).resolve() if name else path
        if not target.exists() or (anchor and anchor not in anchors_of(target)):
            yield link


def section_of(path: Path, heading: str) -> str:
    """Return the text below a heading, up to the next one."""
    return re.split(r"^#+ ", path.read_text().partition(f"# {heading}\n")[2], maxsplit=1, flags=re.MULTILINE)[0]


def first_cells(table: str) -> set[str]:
    """Return the code spans in the first column of a table."""
    specs = [line.split("|")[1] for line in table.splitlines() if line.startswith("|")]
    return {span for cell in specs for span in SPAN.findall(cell)}


@pytest.mark.parametrize("name", generate.PAGES)
def test_generated_reference_page_is_up_to_date(name: str) -> None:
    _made_at_run_time = type("Foreign", (RequestError,), {"reason": "FOREIGN", "__module__": RequestError.__module__})
    written = (generate.REFERENCE / name).read_text(encoding="utf-8")
    assert written == generate.text_of(name), "run: python -m docs.generate"


def test_docs_generator_replaces_marked_parts_and_rejects_unmatched_ones() -> None:
    text = "kept\n<!-- generated: a -->\nold\n<!-- end of a -->\n"
    assert generate.filled(text, {"a": "new\n"}) == text.replace("old", "new")
    with pytest.raises(ValueError, match="'a', 'b'"):
        generate.filled(text, {"b": ""})


def test_command_reference_generator_renders_new_command() -> None:
    spec = CommandSpec("frob", lambda _ctx, _args: None, -3, frozenset({"write"}), group="frobs", summary="Frobs.")
    text = page(CommandTable([spec]))
    assert "## Frobs\n" in text
    assert "| `FROB` | Frobs. | write | O(1) | 1.0.0 |" in text


@pytest.mark.parametrize("path", DOCUMENTS, ids=name_of)
def test_every_documentation_link_points_to_existing_file_and_heading(path: Path) -> None:
    assert list(broken_links(path)) == []


@pytest.mark.parametrize("name", generate.PAGES)
def test_no_two_headings_of_a_generated_page_have_the_same_anchor(name: str) -> None:
    path = generate.REFERENCE / name
    assert len(re.findall(r"^#+ ", prose_of(path), re.MULTILINE)) == len(anchors_of(path))


def test_documentation_link_check_detects_broken_links(tmp_path: Path) -> None:
    document = tmp_path / "a.md"
    document.write_text("# One `two`\n[a](#one-two) [b](#three) [c](b.md) [d](a.md#one-two)\n```\n[e](e.md)\n```\n")
    assert list(broken_links(document)) == ["#three", "b.md"]


@cache
def source_files() -> list[Path]:
    """Return the project's files. Git is not asked, because a source archive has no repository."""
    found = []
    for folder, folders, names in os.walk(ROOT):
        visible = {name for name in folders if not name.startswith(".") or name in (".ci", ".github")}
        folders[:] = {name for name in visible - BUILT if not name.endswith(".egg-info")}
        found += [Path(folder, name) for name in names]
    return found


def missing_pages(text: str) -> Iterator[str]:
    """Yield the pages and headings of the manual that a text names, but that do not exist."""
    for found in NAMED_PAGE.finditer(text):
        path = ROOT / found[1]
        if not path.exists() or (found[2] and found[2] not in anchors_of(path)):
            yield found[0]


def test_every_manual_page_and_heading_named_in_a_source_file_exists() -> None:
    missing = [
        (name_of(path), name)
        for path in source_files()
        # The folders of released versions are frozen.
        if path.is_file() and path.suffix != ".so" and ROOT / "tests/released" not in path.parents[1:]
        for name in missing_pages(path.read_text(encoding="utf-8", errors="replace"))
    ]
    assert missing == []


def test_check_of_named_manual_pages_detects_missing_page_and_heading() -> None:
    names = [f"docs/guides/{name}" for name in ("run.md", "run.md#ports", "run.md#none", "none.md")]
    assert list(missing_pages(", ".join(names))) == names[2:]


@pytest.mark.parametrize("path", DOCUMENTS, ids=name_of)
def test_python_files_named_in_documentation_exist(path: Path) -> None:
    files = [str(file) for file in source_files()]
    named = {span for span in SPAN.findall(prose_of(path)) if PYTHON_FILE.fullmatch(span)}
    assert {span for span in named if not any(file.endswith("/" + span) for file in files)} == set()


def test_monitoring_docs_list_exactly_the_exported_metrics() -> None:
    sources = [(ROOT / "kvservice" / name).read_text(encoding="utf-8") for name in generate_monitoring.METRICS]
    made = set(re.findall(r'"(redan_[a-z_]+)"', "\n".join(sources)))
    made |= {name.removesuffix("_total") for name, _help in metrics()}
    told = {name.removesuffix("_total") for name in first_cells(section_of(METRICS, "Metrics"))}
    assert told == made


@pytest.mark.parametrize("path", DOCUMENTS, ids=name_of)
def test_metrics_named_in_documentation_exist(path: Path) -> None:
    table = first_cells(section_of(METRICS, "Metrics"))
    assert set(re.findall(r"`(redan_[a-z_]+)", prose_of(path))) - PYTHON_NAMES - INFO_FIELDS <= table


def test_docs_generator_extracts_metrics_from_constructor_calls() -> None:
    source = 'a = CounterMetricFamily("redan_a", "A.")\nyield Gauge("redan_b", "B.", 2)\nGauge("other", "C.", 3)'
    assert list(generate_monitoring.metrics_of(source)) == [("redan_a_total", "A."), ("redan_b", "B.")]


def test_docs_generator_finds_log_level_of_every_event() -> None:
    levels = generate_monitoring.levels_by_event()
    assert levels[Event.DISK_FAILED] == ["error"]
    assert [event for event, found in levels.items() if found == [generate_monitoring.ANY_LEVEL]] == [
        Event.LIBRARY_MESSAGE
    ]


@pytest.mark.parametrize(
    ("field", "name"),
    [
        ("maxmemory", "maxmemory"),
        ("value_bytes_max", "proto-max-bulk-len"),
        ("pubsub_buffer_seconds", "client-output-buffer-limit"),
        ("output_buffer_bytes_max", ""),
        ("script_time_max", ""),
        ("fsync", ""),
    ],
)
def test_settings_reference_shows_config_set_name_only_for_changeable_settings(field: str, name: str) -> None:
    assert generate_settings.config_set_name(SETTINGS[field]) == name


def test_every_internal_write_command_is_documented() -> None:
    listed = re.findall(r"`(REDAN\.[A-Z0-9.]+)(<NAME>)?", (ROOT / "docs/reference/log.md").read_text(encoding="utf-8"))
    prefixes = tuple(name for name, placeholder in listed if placeholder)
    writes = {spec.name.upper() for spec in TABLE.internal_specs if spec.is_write}
    assert writes
    assert {name for name in writes if not name.startswith(prefixes)} <= {name for name, _ in listed}


def test_documentation_index_links_every_page() -> None:
    linked = set(LINK.findall(prose_of(ROOT / "docs" / "README.md")))
    assert {str(path.relative_to(ROOT / "docs")) for path in ROOT.glob("docs/**/*.md")} - linked == {"README.md"}


def test_throughput_figures_in_readme_appear_in_performance_docs() -> None:
    rate = re.compile(r"\d+(?:,\d{3})+")
    shown = set(rate.findall(section_of(ROOT / "README.md", "Performance")))
    assert shown
    assert shown <= set(rate.findall((ROOT / "docs/reference/performance.md").read_text(encoding="utf-8")))


def test_only_the_changelog_and_the_upgrade_guide_name_releases_before_the_latest() -> None:
    changelog = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8")
    released = re.findall(r"^(?:## \[|\| )(\d+\.\d+\.\d+)(?!] - Unreleased)", changelog, re.MULTILINE)
    earlier = re.compile(rf"(?<![\d.])(?:{'|'.join(map(re.escape, released[1:]))})(?!\.?\d)")
    pages = [path for path in DOCUMENTS if path.parent == ROOT or path.is_relative_to(ROOT / "docs")]
    assert {path.name for path in pages if earlier.search(prose_of(path))} == {"CHANGELOG.md", "upgrade.md"}


def test_settings_named_in_production_and_port_docs_exist() -> None:
    named = first_cells(section_of(RUN.with_name("cluster.md"), "Settings to review")) | first_cells(
        section_of(RUN, "Ports")
    )
    assert len(named) > 6
    assert named <= set(SETTINGS)


@pytest.mark.parametrize("path", DOCUMENTS, ids=name_of)
def test_redan_serve_flags_in_documentation_examples_exist(path: Path) -> None:
    commands = re.findall(r"redan serve((?:[^\n]|(?<=\\)\n)*)", path.read_text(encoding="utf-8"))
    flags = {flag for command in commands for flag in re.findall(r"--([a-z][a-z-]+)", command)}
    settings = {name.replace("_", "-") for name in SETTINGS}
    assert {flag.removesuffix("-file") for flag in flags} <= settings | {"help", "config"}


def test_make_help_lists_every_described_target_once() -> None:
    described = re.findall(r"^([\w-]+):.*## ", (ROOT / "Makefile").read_text(), re.MULTILINE)
    shown = subprocess.check_output(["make", "help"], cwd=ROOT, text=True)
    assert sorted(re.findall(r"^  (\S+)", shown, re.MULTILINE)) == sorted(described)
