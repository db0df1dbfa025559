"""The commands of the data types that Redan lacks say so, and clients cannot mistake them for supported ones."""

from __future__ import annotations

import pytest

from tests.kvservice.dispatch.scripts.test_scripts_in_use import run
from tests.kvservice.fake_node import FakeNode, texts


@pytest.mark.parametrize(
    ("name", "kind"),
    [
        ("ft.hybrid", "advanced search"),
        ("BF.ADD", "probabilistic types"),
        ("TDIGEST.ADD", "probabilistic types"),
        ("TS.ADD", "time series"),
        ("vadd", "vector sets"),
        ("ARSET", "arrays"),
    ],
)
def test_error_for_command_of_unsupported_data_type_names_the_type(name: str, kind: str) -> None:
    node, refusal = FakeNode(), f"ERR unknown command '{name}': Redan does not support {kind}"
    assert texts(run(node, f"{name} k v", f"EVAL return(redis.pcall('{name}','k')) 0")) == [refusal, refusal]
    assert run(node, f"COMMAND INFO {name}") == [[None]]


def test_command_of_unsupported_data_type_aborts_transaction() -> None:
    *_, executed, exists = texts(run(FakeNode(), "MULTI", "SET k v", "BF.ADD j 1", "EXEC", "EXISTS k"))
    assert (executed.split()[0], exists) == ("EXECABORT", 0)


@pytest.mark.parametrize("name", ["JSON", "VADD.X", "ARM"])
def test_name_resembling_unsupported_command_gets_usual_unknown_command_error(name: str) -> None:
    assert texts(run(FakeNode(), name)) == [f"ERR unknown command '{name}', with args beginning with: "]
