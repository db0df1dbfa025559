"""A new command or table has a feature level above that of the last release.

With a released level, it would enter the log while nodes of that release, which cannot read it, still run.
"""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path

import pytest

from kvservice.commands.internal.feature_level import RAISE
from kvservice.node.commands.registry import TABLE
from kvservice.state_machine.tables.registry import TABLE_FORMATS
from tests.harness.process import ROOT
from tests.released.releases import LATEST, LEVELS
from tests.released.test_replay import printed_by

DECLARED = """
from kvservice.state_machine.tables.registry import TABLE_FORMATS
from replication.feature_level import NEWEST_LEVEL
print(NEWEST_LEVEL)
for spec in (*TABLE.with_subcommands(), *TABLE.internal_specs):
    print(spec.name)
for table in TABLE_FORMATS.values():
    print("table", table.code, table.level)
"""
"""A program that runs in a release."""


def levels_of_today() -> dict[str, int]:
    levels = {spec.name: spec.level for spec in (*TABLE.with_subcommands(), *TABLE.internal_specs)}
    return levels | {f"table {table.code}": table.level for table in TABLE_FORMATS.values()}


def wrong_claims(levels: dict[str, int], commit: str) -> set[str]:
    """Return how the commands and tables that claim a level of a commit differ from those that it has."""
    released_level, *released = printed_by(commit, DECLARED, None)
    # A released command need not say with which level it came, but a table does: that decides a snapshot's format.
    claimed = {
        f"{name} {level}" if name.startswith("table ") else name
        for name, level in levels.items()
        if level <= int(released_level)
    }
    # The command that raises the level must run below that level.
    return {line for line in claimed ^ set(released) if not line.startswith(RAISE.decode().lower())}


def last_released_commit(root: Path) -> str:
    """Return the latest release of this folder, unless the changelog has no unreleased section.

    The newest version is then released, even if nobody has added it to this folder yet. Its commit is the one that gave
    its heading the present form, or HEAD while that change is not committed.
    """
    heading = re.findall(r"^## .+", (root / "CHANGELOG.md").read_text(), re.MULTILINE)[0]
    if "unreleased" in heading.lower():
        return LATEST
    if not (shutil.which("git") and (root / ".git").exists()):
        pytest.skip("the git history is missing")
    log = ["git", "log", "-1", "--format=%h"]
    pattern = f"^{re.escape(heading)}$"
    changed_by = subprocess.check_output([*log, "-G", pattern, "--", "CHANGELOG.md"], cwd=root, text=True)
    return (changed_by or subprocess.check_output(log, cwd=root, text=True)).strip()


def test_new_commands_and_tables_require_feature_level_above_that_of_last_release():
    assert wrong_claims(levels_of_today(), last_released_commit(ROOT)) == set()


def test_new_command_is_rejected_with_the_released_level_and_accepted_with_the_next():
    level = LEVELS[LATEST]
    assert wrong_claims(levels_of_today() | {"early": level, "later": level + 1}, LATEST) == {"early"}


@pytest.mark.skipif(not shutil.which("git"), reason="git is not installed")
def test_version_counts_as_released_from_the_commit_that_removes_its_mark_in_the_changelog(tmp_path):
    def git(*arguments: str) -> str:
        author = ["-c", "user.name=test", "-c", "user.email=", "-c", "commit.gpgsign=false"]
        return subprocess.check_output(["git", *author, *arguments], cwd=tmp_path, text=True).strip()

    def commit(changelog: str) -> str:
        (tmp_path / "CHANGELOG.md").write_text(changelog)
        git("add", ".")
        git("commit", "--quiet", "--message", "change")
        return git("log", "-1", "--format=%h")

    git("init", "--quiet")
    developed = commit("## [2.0.0] - Unreleased\n\n## [1.0.0]\n")
    assert last_released_commit(tmp_path) == LATEST
    (tmp_path / "CHANGELOG.md").write_text("## [2.0.0]\n\n## [1.0.0]\n")
    assert last_released_commit(tmp_path) == developed
    released = commit("## [2.0.0]\n\n## [1.0.0]\n")
    commit("## [2.0.0]\n\nA new command.\n\n## [1.0.0]\n")
    assert last_released_commit(tmp_path) == released
