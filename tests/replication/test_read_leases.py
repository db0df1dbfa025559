"""Read leases for all voters: a holder has every committed entry, and delays writes only briefly."""

from __future__ import annotations

import pytest

from replication.core.membership import Change, ChangeKind
from replication.core.messages import LeaseGrant, LeaseMessage, LeaseRecall, LeaseRelease, LeaseRequest, TimeoutNow
from replication.core.raft import Settings
from replication.follower_lease_node import WANTED_MS
from replication.lease_grants import LEASE_MS_MAX, NOTE_KEPT_MS, promise_ms
from replication.lease_recalls import BARRED_MS_MAX, BARRED_MS_MIN, LATE_MS_MIN, LATE_SCORE_MAX
from tests.harness.cluster import Cluster, Switchboard

LEASE_MS = 100
PROMISE_TICKS = promise_ms(LEASE_MS) // 10 + 1


class Readers(Cluster):
    """A cluster whose clients read all the time. It checks the guarantee after every round of messages."""

    def __init__(self, voters=3, *, readers=None, lease_ms=LEASE_MS, **options):
        self.readers = readers
        self.newest_commit = 0, 0
        super().__init__(voters, lease_ms=lease_ms, **options)

    def tick(self, count=1):
        for _ in range(count):
            for name in self.members if self.readers is None else self.readers:
                self[name].node.has_read = True
            super().tick()

    def settle(self):
        super().settle()
        logs = [member.node.raft.log for member in self.members.values()]
        self.newest_commit = max(self.newest_commit, *((log.committed, log.term_of(log.committed)) for log in logs))
        index, term = self.newest_commit
        for name in self.holders():
            assert self[name].node.raft.log.term_of(index) == term, f"{name} lacks the committed entry {index}"

    def holders(self):
        return [name for name, member in self.members.items() if member.is_up and member.node.holds_lease()]

    def ticks_until_done(self, waiter):
        self.settle()
        began_ms = self.now_ms
        self.until(lambda: waiter.is_done)
        return (self.now_ms - began_ms) // 10


def reading(voters=3, **options):
    """Return a cluster that is led by n1, and whose readers hold leases."""
    cluster = Readers(voters, **options)
    cluster.elect("n1")
    cluster.until(lambda: cluster.holders() == (cluster.readers or [*cluster.members]))
    return cluster


@pytest.fixture
def sent(monkeypatch):
    """The lease messages of all members, each with its sender and receiver."""
    found, send = [], Switchboard.send

    def note(self, peer, messages):
        found.extend((self._member.name, peer, each) for each in messages if isinstance(each, LeaseMessage))
        send(self, peer, messages)

    monkeypatch.setattr(Switchboard, "send", note)
    return found


def last(sent, kind):
    return next(message for _sender, _receiver, message in reversed(sent) if type(message) is kind)


# -- holding -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("voters", [2, 3, 5])
@pytest.mark.parametrize("lease_ms", [30, 100, 500])
def test_all_voters_keep_their_leases_beside_writes(voters, lease_ms):
    cluster = reading(voters, lease_ms=lease_ms)
    for number in range(60):
        assert cluster.ticks_until_done(cluster.write(f"k={number}")) == 0
        cluster.tick()
        assert len(cluster.holders()) == voters
    assert cluster["n1"].node.lease_recalls == 0


def test_cluster_without_reads_sends_no_lease_message_and_writes_no_note(sent):
    cluster = Readers(readers=[])
    cluster.elect("n1")
    cluster.tick(50)
    assert not sent
    assert not any(member.lease_note.is_durable for member in cluster.members.values())


def test_node_stops_asking_after_its_last_read_and_later_removes_its_note(sent):
    cluster = reading()
    cluster.readers = []
    cluster.tick((WANTED_MS + promise_ms(LEASE_MS)) // 10 + 1)
    assert (cluster.holders(), cluster["n1"].node.grants.holders) == ([], {})
    assert all(member.lease_note.is_durable for member in cluster.members.values())
    sent.clear()
    cluster.now_ms += NOTE_KEPT_MS
    cluster.tick()
    assert not sent
    assert not any(member.lease_note.is_durable for member in cluster.members.values())


@pytest.mark.parametrize("stalled", ["n1", "n2"])
def test_node_neither_asks_nor_grants_before_its_note_is_durable(sent, stalled):
    cluster = Readers(readers=[])
    cluster.elect("n1")
    cluster.tick(5)
    cluster[stalled].is_disk_stalled, cluster.readers = True, ["n2"]
    cluster.tick(10)
    assert stalled not in [sender for sender, _receiver, _message in sent]
    cluster[stalled].is_disk_stalled = False
    cluster.until(lambda: cluster.holders() == ["n2"])


def test_follower_of_five_needs_grant_of_another_follower():
    cluster = reading(5, readers=["n2"])
    cluster._cut |= {("n2", other) for other in ("n3", "n4", "n5")}
    cluster.tick(LEASE_MS // 10)
    assert cluster.holders() == []


def test_lease_counts_from_request_and_not_from_grant():
    cluster = Readers(readers=[])
    cluster.elect("n1")
    cluster.tick(5)
    node = cluster["n2"].node
    node.has_read = True
    node.pass_ticks(0)
    cluster.now_ms += LEASE_MS - 1
    cluster.settle()
    assert node.holds_lease()
    cluster.now_ms += 1
    assert not node.holds_lease()


def test_wall_clock_can_shorten_lease_but_not_lengthen_it():
    cluster = reading()
    cluster["n2"].clock_error_ms, cluster["n3"].clock_error_ms = LEASE_MS, -60_000
    assert cluster.holders() == ["n1", "n3"]
    cluster.now_ms += LEASE_MS
    assert cluster.holders() == []


@pytest.mark.parametrize("error_ms", [-3_600_000, 900])
def test_follower_reads_at_time_of_leader_whatever_its_wall_clock_shows(error_ms):
    cluster = Readers()
    cluster["n2"].clock_error_ms = error_ms
    cluster.elect("n1")
    cluster.tick(100)
    cluster.now_ms += 7
    assert cluster["n2"].node.holds_lease()
    assert cluster["n2"].node.leader_time_ms() == cluster["n1"].node.now_ms


def test_follower_does_not_read_before_newest_timestamp_in_its_log():
    cluster = reading()
    cluster["n1"].clock_error_ms = 60
    cluster.write("k=v")
    cluster.settle()
    assert cluster["n2"].node.leader_time_ms() == cluster.now_ms + 60


def test_follower_holds_no_lease_until_its_log_has_reached_floor():
    cluster = reading(readers=["n3"])
    # The leader has committed these since its last tick, so n2 still counts as keeping up.
    cluster.isolate("n2")
    cluster.ticks_until_done(cluster.write("k=v"))
    cluster.heal()
    node = cluster["n2"].node
    node.has_read = True
    node.pass_ticks(0)
    cluster.settle()
    assert "n2" in cluster["n1"].node.grants.holders
    assert node.last_index < cluster["n1"].node.commit_index
    assert not node.holds_lease()
    cluster.readers = ["n2"]
    cluster.until(node.holds_lease)


def test_leader_has_not_applied_all_while_entry_is_applied_or_paused():
    cluster = reading()
    leader, seen = cluster["n1"], []
    apply = leader.machine.apply

    def pause(entry, batch):
        seen.append(leader.node.has_applied_all)
        apply(entry, batch)
        return True

    leader.machine.apply = pause
    cluster.write("k=v")
    cluster.settle()
    assert (seen, leader.node.has_applied_all) == ([False], False)
    leader.node.applied()
    assert leader.node.has_applied_all


def test_grant_for_earlier_process_gives_no_lease(sent):
    cluster = reading(readers=["n2"])
    old = last(sent, LeaseGrant)
    cluster.kill("n2")
    cluster.restart("n2")
    cluster.until(lambda: cluster["n2"].node.leader_id == "n1")
    cluster._cut.add(("n2", "n1"))
    cluster.tick(2 * PROMISE_TICKS)
    cluster.ticks_until_done(cluster.write("k=v"))
    cluster["n2"].node.receive("n1", 1, [old])
    assert cluster.holders() == []


# -- granting ----------------------------------------------------------------------------------------------------------


def test_leader_waits_for_holder_that_is_cut_off_until_its_promise_has_ended():
    cluster = reading()
    cluster.isolate("n2")
    assert PROMISE_TICKS - 3 <= cluster.ticks_until_done(cluster.write("k=1")) <= PROMISE_TICKS
    assert cluster.ticks_until_done(cluster.write("k=2")) == 0


def test_broken_connection_does_not_end_promise():
    cluster = reading()
    cluster.isolate("n2")
    cluster["n1"].node.peer_lost("n2")
    assert cluster.ticks_until_done(cluster.write("k=1")) >= PROMISE_TICKS - 3


@pytest.mark.parametrize("settings", [Settings(), Settings(leader_lease=True)], ids=["linearizable", "lease"])
def test_nodes_in_other_read_modes_grant_and_honour_leases(settings):
    cluster = Readers(readers=["n2"], settings=settings, lease_ms=0)
    cluster.kill("n2")
    cluster["n2"].lease_ms, cluster["n2"].settings = LEASE_MS, Settings()
    cluster.restart("n2")
    cluster.elect("n1")
    cluster.until(lambda: cluster.holders() == ["n2"])
    assert not cluster["n1"].node.reads_at_once
    cluster.isolate("n2")
    assert cluster.ticks_until_done(cluster.write("k=1")) >= PROMISE_TICKS - 3


@pytest.mark.parametrize("cause", ["stops", "falls behind"])
def test_node_releases_its_lease_so_that_writes_do_not_wait(cause):
    cluster = reading()
    if cause == "stops":
        cluster["n2"].node.stop()
        cluster.settle()
    else:
        cluster["n2"].should_hold_lease = False
        cluster.tick(50)
    assert cluster.holders() == ["n1", "n3"]
    cluster.isolate("n2")
    assert cluster.ticks_until_done(cluster.write("k=1")) == 0


def test_delayed_release_does_not_end_newer_promise(sent):
    cluster = reading(readers=["n2"])
    old = LeaseRelease(1, last(sent, LeaseRequest).number)
    cluster.tick(5)
    cluster["n1"].node.receive("n2", 1, [old])
    cluster.isolate("n2")
    assert cluster.ticks_until_done(cluster.write("k=1")) >= PROMISE_TICKS - 3


@pytest.mark.parametrize(
    "request_", [LeaseRequest(1, 1, LEASE_MS_MAX + 1), LeaseRequest(0, 1, 100), LeaseRequest(2, 1, 100)]
)
def test_request_that_is_too_long_or_of_another_term_is_ignored(sent, request_):
    cluster = reading(readers=["n3"])
    sent.clear()
    cluster["n1"].node.receive("n2", 1, [request_])
    assert (sent, cluster["n1"].node.term) == ([], 1)


def test_learner_gets_no_lease_and_sole_voter_grants_none(sent):
    cluster = Readers(1, readers=[])
    cluster.await_leader()
    cluster.add("n2")
    cluster.change(Change(ChangeKind.ADD_LEARNER, "n2"))
    cluster.readers = ["n2"]
    cluster.tick(50)
    assert cluster["n2"].node.applied_index == cluster["n1"].node.commit_index
    cluster["n1"].node.receive("n2", 1, [LeaseRequest(cluster["n1"].node.term, 1, LEASE_MS)])
    assert (sent, cluster.holders()) == ([], [])


def test_lease_ends_with_configuration():
    cluster = reading()
    cluster.add("n4")
    cluster.change(Change(ChangeKind.ADD_LEARNER, "n4"))
    cluster.settle()
    assert "n1" not in cluster.holders()
    cluster.until(lambda: cluster.holders() == ["n1", "n2", "n3"])


def test_leader_stops_waiting_for_holder_that_it_has_removed():
    cluster = reading(lease_ms=LEASE_MS_MAX)
    cluster["n1"].is_disk_stalled = cluster["n3"].is_disk_stalled = True
    cluster.change(Change(ChangeKind.REMOVE, "n2"))
    cluster.settle()
    # n2 has acknowledged its removal, and never learns that it is committed.
    cluster.isolate("n2")
    cluster["n1"].is_disk_stalled = cluster["n3"].is_disk_stalled = False
    cluster.settle()
    assert cluster.ticks_until_done(cluster.write("k=1")) == 1
    assert "n2" not in cluster.holders()


def test_quarantined_node_neither_asks_nor_grants(sent):
    cluster = reading()
    cluster["n2"].node.raft.is_quarantined, cluster["n2"].is_disk_stalled = True, True
    sent.clear()
    cluster.tick(5)
    assert ("n1", "n2") in [(sender, receiver) for sender, receiver, _message in sent]
    assert not [each for sender, _receiver, each in sent if sender == "n2" and type(each) is not LeaseRelease]


# -- elections ---------------------------------------------------------------------------------------------------------


def replace_leader(cluster, successor, *absent):
    """Have a member win an election at once, as at a transfer, while others are cut off."""
    cluster.isolate(*absent)
    cluster[successor].node.receive("n1", cluster["n1"].incarnation, [TimeoutNow(1)])
    cluster.settle()
    assert cluster.leader.name == successor


@pytest.mark.parametrize("successor", ["n2", "n3"], ids=["grantor leads", "grantor votes"])
def test_new_leader_waits_for_lease_of_old_one(successor):
    cluster = Readers(readers=["n1"])
    cluster.elect("n1")
    cluster.tick(5)
    cluster["n3"].lease_note.is_durable, cluster["n3"].lease_note.write = False, lambda: None
    cluster.tick(2 * PROMISE_TICKS)
    assert [cluster[name].node.grants.promised_ms() > 0 for name in ("n2", "n3")] == [True, False]
    replace_leader(cluster, successor, "n1")
    assert cluster.holders() == ["n1"]
    assert PROMISE_TICKS - 3 <= cluster.ticks_until_done(cluster.write("k=1")) <= PROMISE_TICKS


def test_transfer_does_not_wait_if_all_voters_acknowledge():
    cluster = reading()
    cluster["n1"].node.transfer("n2")
    cluster.settle()
    assert cluster.ticks_until_done(cluster.write("k=1", at=cluster["n2"])) == 0


def test_new_leader_does_not_wait_for_learner():
    cluster = reading()
    cluster.add("n4")
    cluster.change(Change(ChangeKind.ADD_LEARNER, "n4"))
    cluster.tick(20)
    cluster.kill("n4")
    cluster["n1"].node.transfer("n2")
    cluster.settle()
    assert cluster.ticks_until_done(cluster.write("k=1", at=cluster["n2"])) == 0


def test_new_leader_with_unapplied_membership_change_waits_out_promises():
    cluster = reading()
    cluster["n1"].is_disk_stalled = cluster["n3"].is_disk_stalled = True
    cluster.change(Change(ChangeKind.ADD_LEARNER, "n4"))
    cluster.settle()
    cluster.isolate("n1")
    cluster["n1"].is_disk_stalled = cluster["n3"].is_disk_stalled = False
    replace_leader(cluster, "n2", "n1")
    cluster.heal()
    assert cluster.ticks_until_done(cluster.write("k=1")) >= PROMISE_TICKS - 3


def test_restarted_grantor_reports_longest_promise():
    cluster = reading(readers=["n1"], lease_ms=LEASE_MS_MAX)
    for name in "n2", "n3":
        cluster.kill(name)
        cluster[name].lease_ms = 0
        cluster.restart(name)
    replace_leader(cluster, "n2", "n1")
    assert cluster.holders() == ["n1"]
    assert cluster.ticks_until_done(cluster.write("k=1")) == promise_ms(LEASE_MS_MAX) // 10 + 1


@pytest.mark.parametrize("lease_ms", [0, LEASE_MS])
def test_cluster_in_which_nobody_has_asked_does_not_wait_after_restarts(lease_ms):
    cluster = Readers(readers=[], lease_ms=lease_ms)
    cluster.elect("n1")
    for name in "n2", "n3":
        cluster.kill(name)
        cluster.restart(name)
    cluster.kill("n1")
    cluster.elect("n2")
    assert cluster.ticks_until_done(cluster.write("k=1")) == 0


def test_leader_sends_no_recall_to_voter_that_has_not_asked_it(sent):
    # That voter may run a version that does not know the message.
    cluster = reading(readers=["n1"])
    cluster["n3"].is_disk_stalled = True
    cluster["n1"].node.transfer("n2")
    cluster.readers = []
    cluster.tick(2 * PROMISE_TICKS)
    assert cluster.leader.name == "n2"
    assert LeaseRecall not in [type(message) for _sender, _receiver, message in sent]


# -- recalls -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("readers", [["n2"], ["n1", "n2", "n3"]])
def test_holder_whose_disk_stalls_is_recalled_before_its_lease_ends(readers):
    cluster = reading(lease_ms=LEASE_MS_MAX, readers=readers)
    cluster["n2"].is_disk_stalled = True
    assert cluster.ticks_until_done(cluster.write("k=1")) == 3
    assert ({*readers} - {*cluster.holders()}, cluster["n1"].node.lease_recalls) == ({"n2"}, 1)
    cluster["n2"].is_disk_stalled = False
    cluster.tick(BARRED_MS_MIN // 10 - 1)
    assert "n2" not in cluster.holders()
    cluster.until(lambda: "n2" in cluster.holders())


@pytest.mark.parametrize("writes_before", [0, 1])
def test_holder_that_hears_no_recall_is_not_renewed_however_often_it_asks(writes_before):
    cluster = reading(lease_ms=LEASE_MS_MAX, settings=Settings(election_ticks_min=200, election_ticks_max=300))
    cluster.tick()
    for _ in range(writes_before):
        cluster.ticks_until_done(cluster.write("k=0"))
    cluster._cut.add(("n1", "n2"))
    assert cluster.ticks_until_done(cluster.write("k=1")) <= promise_ms(LEASE_MS_MAX) // 10 + 4


def write_with_late_disks(cluster, **late_ms):
    """Write while some disks take longer, and let a tick pass; return whether the write waited for them all."""
    for name in late_ms:
        cluster[name].is_disk_stalled = True
    waiter, began_ms = cluster.write("k=v"), cluster.now_ms
    for name, ms in sorted(late_ms.items(), key=lambda item: item[1]):
        cluster.settle()
        has_waited = not waiter.is_done
        cluster.now_ms, cluster[name].is_disk_stalled = began_ms + ms, False
    cluster.settle()
    cluster.tick()
    assert waiter.is_done
    return has_waited


def test_holder_that_is_steadily_a_little_late_delays_few_writes():
    cluster = reading()
    waited = [write_with_late_disks(cluster, n2=LATE_MS_MIN) for _ in range(1500)]
    assert all(waited[:LATE_SCORE_MAX])
    assert not waited[LATE_SCORE_MAX + 1]
    assert sum(waited) < 30
    assert cluster["n1"].node.grants.recalls._records["n2"].barred_ms == BARRED_MS_MAX
    assert cluster.holders() == ["n1", "n3"]


@pytest.mark.parametrize("stalls", [False, True])
def test_bar_of_late_holder_grows_even_if_writes_are_rare(stalls):
    cluster = reading()
    for _ in range(30):
        if stalls:
            cluster["n2"].is_disk_stalled = True
            cluster.ticks_until_done(cluster.write("k=v"))
            cluster["n2"].is_disk_stalled = False
        else:
            write_with_late_disks(cluster, n2=LATE_MS_MIN)
        cluster.now_ms += 3000
        cluster.tick(5)
    assert cluster["n1"].node.grants.recalls._records["n2"].barred_ms == BARRED_MS_MAX


@pytest.mark.parametrize(
    "late_ms", [{"n2": LATE_MS_MIN - 1}, {"n1": 8, "n3": 8, "n2": 15}], ids=["slightly late", "all disks are slow"]
)
def test_holder_that_adds_little_to_commit_keeps_its_lease(late_ms):
    cluster = reading()
    assert all(write_with_late_disks(cluster, **late_ms) for _ in range(50))
    assert cluster["n1"].node.lease_recalls == 0


def test_holder_that_is_late_now_and_then_keeps_its_lease():
    cluster = reading()
    assert all(write_with_late_disks(cluster, n2=0 if number % 2 else 9) for number in range(100))
    assert cluster["n1"].node.lease_recalls == 0
