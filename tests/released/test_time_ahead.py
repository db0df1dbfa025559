"""Data that a release wrote while its clock showed the year 2090 keeps every key, lease and lock."""

from __future__ import annotations

import time

import pytest

from tests.harness.backups import endpoint_of, redan
from tests.harness.process import NodeProcess
from tests.released.answers import check_answers, questions
from tests.released.releases import LATEST, archives, expected_contents, unpack
from tests.released.test_data_directories import check_keys

YEAR_S = 365 * 86_400
LEASED = ("a:leased", "b:leased")


@pytest.mark.slow
def test_data_of_2090_is_whole_before_and_after_the_time_is_set_back(tmp_path, monkeypatch):
    [archive] = [path for path in archives(1) if LATEST in path.parts and path.name.startswith("snapshot-and-log")]
    unpack(archive, tmp_path)
    node = NodeProcess(tmp_path)

    def years_ahead() -> int:
        return round((node.client().time()[0] - time.time()) / YEAR_S)

    with node:
        assert years_ahead() > 0
        check_keys(node, archive, expected_contents(archive))
        redan("ctl", "set-time-back", "--endpoint", endpoint_of(node))
        # The keys of a lease move with it.
        assert node.client().ttl("a:leased") // 86_400 == 29
        others = [each for each in questions(archive) if each[0] not in (["PEXPIRETIME", key] for key in LEASED)]
        monkeypatch.setattr("tests.released.answers.questions", lambda _archive: others)
        check_answers(node, archive, consume=False)
    with node:
        assert years_ahead() == 0
        check_answers(node, archive, consume=True)
