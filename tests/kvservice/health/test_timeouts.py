"""The relations between the times after which a node counts as slow, stalled, cut off or gone."""

from unittest.mock import patch

import pytest

from kvservice.health import timeouts
from kvservice.settings.config import Config


@pytest.mark.parametrize(
    ("settings", "advice"),
    [
        ({}, []),
        ({"election_timeout_ms": 3333}, []),
        ({"election_timeout_ms": 3334}, ["set cut_off_after_ms"]),
        ({"election_timeout_ms": 3334, "leader_wait_ms": 6000}, []),
        ({"election_timeout_ms": 60_000, "cut_off_after_ms": 0}, []),
    ],
)
def test_timeouts_that_weaken_a_guarantee_cause_only_a_warning(settings, advice):
    with patch.object(timeouts, "log") as log:
        timeouts.check_timeouts(Config(**settings))
    assert [" ".join(call.kwargs["advice"].split()[:2]) for call in log.warning.mock_calls] == advice


@pytest.mark.parametrize("name", ["HUNG_MS", "STALL_ALARM_MS", "WORKING_SYNC_SECONDS", "DIGEST_SECONDS_MAX"])
def test_constant_that_breaks_a_relation_between_timeouts_fails_the_check(name):
    with patch.object(timeouts, name, 10 * getattr(timeouts, name)), pytest.raises(AssertionError):
        timeouts.check_timeouts(Config())
