"""Which learners want a vote, and when they are ready without it."""

from types import SimpleNamespace

import pytest

from kvservice.cluster import cluster_meta, promotion
from kvservice.cluster.cluster_meta import ClusterMeta
from kvservice.cluster.containment import SILENT_CHECKS, Status
from kvservice.cluster.promotion import Promotion, Vote, vote_of
from kvservice.cluster.promotion_note import settle_promotion_note
from kvservice.settings.config import Config
from persistence.data_dir import DataDir
from persistence.disk import RealDisk
from replication.core.membership import PROMOTE, Change, Configuration
from replication.core.progress import Progress

LEARNER = Configuration(("n1",), learners=("n2",))
TWO_LEARNERS = Configuration(("n1",), learners=("n2", "n3"))
VOTER = Configuration(("n1", "n2"))
ABSENT = Configuration(("n1",))


@pytest.mark.parametrize(
    ("settings", "has_note", "vote"),
    [
        ({}, True, Vote.WANTED),
        ({}, False, Vote.UNWANTED),
        ({"promote_learners": True}, False, Vote.REQUIRED),
        ({"promote_learners": "off"}, True, Vote.UNWANTED),
        ({"read_replica": True, "join": "h:7401"}, True, Vote.UNWANTED),
    ],
)
def test_settings_and_note_decide_whether_a_learner_wants_a_vote(settings, has_note, vote):
    assert vote_of(Config(**settings), has_note=has_note) is vote


@pytest.mark.parametrize(
    ("stored", "has_note"),
    [
        (None, True),
        (ClusterMeta("c", LEARNER, latest=LEARNER), False),
        (ClusterMeta("c", LEARNER, latest=ABSENT), False),
        (ClusterMeta("c", VOTER, latest=LEARNER), False),
        (ClusterMeta("c", LEARNER, latest=VOTER), True),
    ],
    ids=["new", "learner", "learner that replays", "former voter", "promoted"],
)
def test_only_a_learner_of_an_earlier_version_gets_no_promotion_note(tmp_path, stored, has_note):
    disk = RealDisk()
    with DataDir.open(tmp_path, disk, identity=b"n2", make_salt=lambda: bytes(8)) as directory:
        if stored is not None:
            directory.write_cluster_meta(cluster_meta.encode(stored))
        assert settle_promotion_note(directory, disk) is has_note
        directory.write_cluster_meta(cluster_meta.encode(ClusterMeta("c", LEARNER, latest=LEARNER)))
        assert settle_promotion_note(directory, disk) is has_note


class Member:
    """One member's Promotion on a mock node that has caught up."""

    def __init__(self, name, configuration, **statuses):
        self.statuses, self.applied, self.changes = statuses, {}, []
        progress = {learner: Progress(1, 1, 1, recent_active=True) for learner in configuration.learners}
        for each in progress.values():
            each.match = 10
        self.node = SimpleNamespace(
            configuration=configuration,
            leader_id="n1",
            is_leader=name == "n1",
            is_sole_voter=configuration.voters == (name,),
            applied_index=10,
            raft=SimpleNamespace(progress=progress),
            change=lambda changes, _done: self.changes.append(changes),
        )
        containment = SimpleNamespace(name=name, status=Status(), status_of=statuses.get, applied_by=self.applied.get)
        self.promotion = Promotion(self.node, None, containment, lambda: 0, Vote.WANTED, lambda: False)


@pytest.fixture(autouse=True)
def _is_ready(monkeypatch):
    monkeypatch.setattr(promotion, "reasons_of", lambda _node, _lag: [])


@pytest.mark.parametrize(
    ("configuration", "other", "is_awaited"),
    [
        (LEARNER, None, False),
        (Configuration(("n1", "n3"), learners=("n2",)), None, True),
        (TWO_LEARNERS, None, True),
        (TWO_LEARNERS, Status(), False),
        (TWO_LEARNERS, Status(expects_vote=True), True),
        (TWO_LEARNERS, Status(wants_vote=True), True),
        (TWO_LEARNERS, Status(expects_vote=True, is_contained=True), False),
        (Configuration(("n1", "n2", "n3"), outgoing=("n1",)), None, True),
    ],
)
def test_learner_is_ready_without_its_vote_only_if_it_cannot_be_promoted(configuration, other, is_awaited):
    assert Member("n2", configuration, n3=other).promotion.is_awaited is is_awaited


def test_learner_becomes_ready_if_the_second_one_is_down_and_stays_so_when_that_returns():
    member = Member("n2", TWO_LEARNERS)
    for _ in range(SILENT_CHECKS + 1):
        assert member.promotion.is_awaited
        member.promotion.check()
    member.statuses["n3"] = Status(expects_vote=True)
    member.promotion.check()
    assert not member.promotion.is_awaited


def test_leader_promotes_learners_that_ask_only_once_they_have_applied_its_entries():
    leader = Member("n1", TWO_LEARNERS, n2=Status(wants_vote=True), n3=Status(wants_vote=True))
    leader.applied.update(n2=10, n3=9)
    leader.promotion.check()
    assert leader.changes == []
    leader.applied["n3"] = 10
    leader.promotion.check()
    assert leader.changes == [[Change(PROMOTE, "n2"), Change(PROMOTE, "n3")]]
