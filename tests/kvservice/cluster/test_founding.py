"""Which claims stop a node that has founded its cluster alone."""

import pytest

from kvservice.cluster.founding import Claim, Claims
from kvservice.snapshots.scheduler import EVENT_LOOP
from persistence.data_dir import DataDir, Founding
from persistence.disk import RealDisk


@pytest.mark.parametrize(
    ("claimed_for", "voters", "stops"),
    [
        ("own", 1, False),
        ("own", 2, False),
        ("other", 1, True),
        ("other", 2, True),
        ("other", 3, False),
    ],
)
def test_greeting_that_arrives_while_the_founder_restarts(claimed_for, voters, stops, tmp_path):
    with DataDir.open(tmp_path, RealDisk(), identity=b"n1", make_salt=lambda: b"saltsalt") as directory:
        directory.write_founding(Founding("own"))
        claims, stopped = Claims(directory, EVENT_LOOP), []
        claims.voters_before_start = voters
        claims.count_voters = lambda: 1  # the changes of members are not applied yet
        claims.stop_serving = lambda: stopped.append(True)
        claims.received(Claim(claimed_for, "n2", "127.0.0.1:1"))
        claims.watch("own")
    assert bool(stopped) == stops
