"""Only its driver changes the Raft core. The rule recognises the core by the names ``raft`` and ``_raft``."""

import ast
import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent
CORE = re.compile(r"\b_?raft\b")


def assignments_into_core(source: str) -> list[str]:
    return [
        ast.unparse(node)
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Attribute | ast.Subscript)
        and not isinstance(node.ctx, ast.Load)
        and CORE.search(ast.unparse(node.value))
    ]


def test_kvservice_assigns_nothing_into_raft_core() -> None:
    sources = {path: path.read_text(encoding="utf-8") for path in (ROOT / "kvservice").rglob("*.py")}
    users = {path: source for path, source in sources.items() if CORE.search(source)}
    assert users
    found = [f"{path}: {target}" for path, source in users.items() for target in assignments_into_core(source)]
    assert not found, "add a method to replication/node.py instead"


@pytest.mark.parametrize(
    "source", ["node.raft.unfit = ()", "a, raft.term = b", "self._raft.log.applied += 1", "del raft.progress[peer]"]
)
def test_assignment_into_raft_core_is_recognised(source: str) -> None:
    assert assignments_into_core(source)
