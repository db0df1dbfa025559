"""Tests of how a node that is not the leader decides whether its peers are up."""

from __future__ import annotations

from kvservice.cluster.liveness import SILENT_SECONDS, PeerLiveness


class Ear:
    """A PeerLiveness whose streams and clock the test controls."""

    def __init__(self) -> None:
        self.streams = {"n2", "n3"}
        self.now_s = 100.0
        self.liveness = PeerLiveness(lambda peer: peer in self.streams, lambda: self.now_s)


def test_connected_peer_counts_as_up_before_it_first_reports_its_data_checksum() -> None:
    ear = Ear()
    ear.now_s += 100 * SILENT_SECONDS
    assert ear.liveness.is_up("n2")
    assert ear.liveness.index_of("n2") == 0
    assert not ear.liveness.is_up("n4")


def test_silent_peer_counts_as_down_until_it_next_reports_its_data_checksum() -> None:
    ear = Ear()
    ear.liveness.digest_received("n2", 7)
    ear.now_s += SILENT_SECONDS - 0.001
    assert ear.liveness.is_up("n2")
    ear.now_s += 0.001
    assert not ear.liveness.is_up("n2")
    assert ear.liveness.index_of("n2") == 7, "it had that when it was last heard of"
    ear.liveness.digest_received("n2", 0)
    assert ear.liveness.is_up("n2")
    assert ear.liveness.index_of("n2") == 0


def test_peer_counts_as_down_as_soon_as_its_stream_closes() -> None:
    ear = Ear()
    ear.liveness.digest_received("n2", 7)
    ear.streams.clear()
    assert not ear.liveness.is_up("n2")
    assert ear.liveness.index_of("n2") == 7


def test_silent_peer_counts_as_up_again_when_it_reconnects() -> None:
    ear = Ear()
    ear.liveness.digest_received("n2", 7)
    ear.now_s += SILENT_SECONDS
    ear.liveness.greeted("n2")
    assert ear.liveness.is_up("n2")
    assert ear.liveness.index_of("n2") == 0


def test_node_stops_tracking_liveness_of_removed_members() -> None:
    ear = Ear()
    ear.liveness.digest_received("n2", 7)
    ear.liveness.digest_received("n3", 8)
    ear.liveness.keep(("n1", "n3"))
    assert (ear.liveness.index_of("n2"), ear.liveness.index_of("n3")) == (0, 8)
