"""The soak's checks of queries pass on a correct index, and can fail."""

from __future__ import annotations

from threading import Event

import pytest

from bench.lib.servers import Redan
from bench.soak import documents, loads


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
