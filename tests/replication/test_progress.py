"""The leader's replication progress for one peer: when it may send, and the effect of current and stale replies."""

from __future__ import annotations

import random

from replication.core.progress import PROBE, REPLICATE, SNAPSHOT, Progress

BYTES = 10


def streaming(match: int = 5, messages_max: int = 3, bytes_max: int = 1000) -> Progress:
    """Return a peer that holds ``match`` entries and is streamed to."""
    progress = Progress(match + 1, messages_max, bytes_max)
    progress.become_replicate()
    progress.acknowledged(match)
    return progress


def may_send(progress: Progress) -> bool:
    return not progress.is_paused


def test_a_new_peer_is_probed_with_one_append_at_a_time() -> None:
    progress = Progress(6, 3, 1000)
    assert (progress.state, progress.match, progress.next, progress.is_paused) == (PROBE, 0, 6, False)
    progress.sent(8, BYTES)
    assert not may_send(progress)
    assert progress.next == 6, "the same append is sent again until it is answered"
    progress.resume()
    assert may_send(progress)


def test_acknowledged_probe_advances_match_and_next_index() -> None:
    progress = Progress(6, 3, 1000)
    progress.sent(8, BYTES)
    assert progress.acknowledged(8)
    progress.become_replicate()
    assert (progress.match, progress.next, progress.is_paused) == (8, 9, False)


def test_leader_pipelines_appends_without_waiting_for_acknowledgements() -> None:
    progress = streaming()
    progress.sent(7, BYTES)
    progress.sent(9, BYTES)
    assert (progress.match, progress.next, len(progress.inflight)) == (5, 10, 2)


def test_replication_pauses_at_inflight_message_limit() -> None:
    progress = streaming(messages_max=3)
    for index in (6, 7, 8):
        assert may_send(progress)
        progress.sent(index, BYTES)
    assert not may_send(progress)
    assert progress.is_window_full
    assert progress.acknowledged(7)
    assert may_send(progress)
    assert len(progress.inflight) == 1


def test_replication_pauses_once_append_reaches_or_exceeds_inflight_byte_limit() -> None:
    progress = streaming(messages_max=100, bytes_max=25)
    progress.sent(6, 20)
    assert may_send(progress)
    progress.sent(7, 20)
    assert not may_send(progress)
    progress.acknowledged(6)
    assert may_send(progress)
    progress.sent(8, 5)
    assert not may_send(progress)


def test_replication_stays_paused_if_acknowledgement_frees_too_few_inflight_bytes() -> None:
    progress = streaming(messages_max=100, bytes_max=25)
    progress.sent(6, 20)
    progress.sent(7, 40)
    assert progress.acknowledged(6)
    assert not may_send(progress)
    assert progress.acknowledged(7)
    assert may_send(progress)


def test_peer_at_inflight_limit_is_sent_one_empty_append_per_heartbeat_reply() -> None:
    progress = streaming(messages_max=1)
    progress.sent(6, BYTES)
    progress.resume()
    assert may_send(progress)
    assert progress.is_window_full
    progress.sent(progress.next - 1, 0)
    assert not may_send(progress)
    assert len(progress.inflight) == 1


def test_empty_append_does_not_count_towards_inflight_window() -> None:
    progress = streaming()
    progress.sent(5, 0)
    assert (progress.next, len(progress.inflight), progress.is_paused) == (6, 0, False)


def test_stale_append_acknowledgement_does_not_change_peer_progress() -> None:
    progress = streaming(match=5, messages_max=1)
    progress.sent(6, BYTES)
    assert not progress.acknowledged(5)
    assert not progress.acknowledged(3)
    assert (progress.match, progress.next, len(progress.inflight), progress.is_paused) == (5, 7, 1, True)


def test_rejected_pipelined_append_resets_next_index_to_after_match_index() -> None:
    progress = streaming(match=5)
    progress.sent(7, BYTES)
    progress.sent(9, BYTES)
    assert progress.refused(7, 5)
    progress.become_probe()
    assert (progress.state, progress.next, len(progress.inflight)) == (PROBE, 6, 0)


def test_stale_rejection_of_pipelined_append_is_ignored() -> None:
    progress = streaming(match=5)
    progress.sent(7, BYTES)
    assert not progress.refused(5, 2)
    assert (progress.next, len(progress.inflight)) == (8, 1)


def test_rejected_probe_lowers_next_index_to_hint_but_not_below_match_index() -> None:
    progress = Progress(10, 3, 1000)
    progress.sent(9, 0)
    assert progress.refused(9, 4)
    assert (progress.next, progress.is_paused) == (5, False)
    progress.acknowledged(2)
    assert progress.refused(4, 0)
    assert progress.next == 3


def test_rejected_probe_lowers_next_index_by_at_least_one() -> None:
    progress = Progress(10, 3, 1000)
    progress.sent(9, 0)
    assert progress.refused(9, 20)
    assert progress.next == 9


def test_stale_rejection_of_probe_append_is_ignored() -> None:
    progress = Progress(10, 3, 1000)
    progress.sent(9, 0)
    assert not progress.refused(7, 3)
    assert (progress.next, progress.is_paused) == (10, True)


def test_appends_to_peer_pause_during_snapshot_transfer() -> None:
    progress = streaming(match=5)
    progress.sent(7, BYTES)
    progress.become_snapshot(20)
    assert not may_send(progress)
    progress.resume()
    assert not may_send(progress)
    assert not progress.refused(20, 4)
    assert (progress.state, progress.pending_snapshot, progress.next) == (SNAPSHOT, 20, 21)


def test_peer_is_probed_after_snapshot_index_when_transfer_succeeds() -> None:
    progress = streaming(match=5)
    progress.become_snapshot(20)
    progress.become_probe()
    assert (progress.state, progress.match, progress.next, progress.pending_snapshot) == (PROBE, 5, 21, 0)


def test_peer_is_probed_after_match_index_when_snapshot_transfer_fails() -> None:
    progress = streaming(match=5)
    progress.become_snapshot(20)
    progress.snapshot_failed()
    assert (progress.state, progress.next, progress.pending_snapshot, progress.is_paused) == (PROBE, 6, 0, False)


def test_match_index_resets_to_zero_when_peer_loses_its_disk() -> None:
    progress = streaming(match=500)
    progress.sent(502, BYTES)
    progress.lost(0)
    assert (progress.state, progress.match, progress.next, progress.lost_seen) == (PROBE, 0, 1, True)
    assert (len(progress.inflight), progress.is_paused) == (0, False)


def test_repr_of_peer_progress_shows_state_indexes_and_flags() -> None:
    progress = Progress(6, 1, 100, is_learner=True)
    progress.lost_seen = True
    assert repr(progress) == "probe match=0 next=6 inactive learner lost-seen"
    progress.recent_active = True
    progress.become_replicate()
    progress.sent(3, BYTES)
    assert repr(progress) == "replicate match=0 next=4 inflight=1 paused learner lost-seen"
    progress.become_snapshot(9)
    assert repr(progress) == "snapshot match=0 next=10 pending-snapshot=9 paused learner lost-seen"


def test_match_index_never_decreases_and_stays_below_next_index_under_random_events() -> None:
    rng = random.Random(3)
    for _ in range(300):
        progress = Progress(rng.randint(1, 20), rng.randint(1, 4), rng.randint(1, 60))
        for _ in range(60):
            before = progress.match
            step = rng.randrange(8)
            if step < 3 and not progress.is_paused:
                count = 0 if progress.is_window_full else rng.randint(0, 3)
                progress.sent(progress.next - 1 + count, count * BYTES)
            elif step == 3:
                progress.acknowledged(rng.randint(0, progress.next - 1))
            elif step == 4 and progress.refused(rng.randint(0, 30), rng.randint(0, 30)):
                progress.become_probe()
            elif step == 5:
                rng.choice((progress.become_probe, progress.become_replicate))()
            elif step == 6 and rng.random() < 0.3:
                progress.become_snapshot(progress.match + rng.randint(1, 9))
            else:
                progress.resume()
            assert before <= progress.match < progress.next
            assert progress.state is REPLICATE or len(progress.inflight) == 0
            assert progress.inflight or not progress.is_window_full
            assert (progress.pending_snapshot > 0) is (progress.state is SNAPSHOT)
