"""The soak's checks of queries and of memory pass on a sound node, and can fail."""

from __future__ import annotations

from threading import Event

import pytest

from bench.lib.resp_client import encode
from bench.lib.servers import Redan
from bench.soak import documents, loads
from bench.soak.samples import Sample, sample, variation_in


@pytest.mark.nightly
def test_soak_reports_document_that_is_missing_from_index(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(documents, "DOCUMENTS", 20)
    with Redan("os") as node:
        node.start()
        with node.client() as client:
            documents.fill(client)
            for step in range(50):
                documents.change_and_query(client, step, 0)
            documents.check_all(client)
            # A value of the wrong type keeps the whole document out of the index.
            client.call(b"JSON.SET", b"order:000001", b"$.note", b"{}")
            with pytest.raises(documents.WrongResultError, match="order:000001"):
                documents.check_all(client)
        problems: list[str] = []
        loads.repeat(documents.change_and_query, node.port, 0, Event(), {}, problems)
    assert "@customer:{c0}" in problems[0]


@pytest.mark.nightly
@pytest.mark.parametrize("value_bytes", [400, 4000], ids=["small objects", "heap"])
def test_soak_reports_memory_that_stays_allocated(value_bytes):
    with Redan("os") as node:
        node.start()
        with node.client() as client:
            client.call(b"SET", b"probe", b"x")
            samples = [sample(seconds, 0, node.pid, node.port, node.folder / "data") for seconds in range(2)]
            assert not [*variation_in(0, samples, lambda _: False)]
            value = bytes(value_bytes)
            client.run_many(2**24 // value_bytes, lambda number: encode(b"HSET", b"%d" % number, b"field", value))
            samples.append(sample(2, 0, node.pid, node.port, node.folder / "data"))
    assert samples[-1].allocated_mib - samples[0].allocated_mib > 16
    assert [*variation_in(0, samples, lambda _: False)] == ["the memory of node 0 has varied by more than 10%"]


@pytest.mark.parametrize(
    ("later", "problems"),
    [
        pytest.param({"memory_mib": 440, "allocated_mib": 360, "is_saving": True}, 0, id="copies of a snapshot"),
        pytest.param({"memory_mib": 430}, 0, id="free pages after it"),
        pytest.param({"allocated_mib": 310}, 1, id="leak within free pages"),
    ],
)
def test_soak_compares_allocated_memory_between_snapshots(later, problems):
    first = Sample(0, 0, 360, 280, False, 0, 0, 0, 0)
    assert len([*variation_in(0, [first, first._replace(**later)], lambda _: False)]) == problems


def test_soak_fails_without_sample_between_snapshots():
    saving = Sample(0, 0, 360, 280, True, 0, 0, 0, 0)
    assert [*variation_in(0, [saving], lambda _: False)] == ["node 0 was never measured between snapshots"]
