"""Packages that use JSON documents and indexes, on a follower whose leader is killed meanwhile."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import pytest

from tests.system.test_packages import PACKAGES, PYTHON, work_through_a_failover

PYTHON_OF_OM: Final = str(PACKAGES / "redis-om" / "bin" / "python")
PYTHON_OF_LANGGRAPH: Final = str(PACKAGES / "langgraph" / "bin" / "python")
PYTHON_OF_MEM0: Final = str(PACKAGES / "mem0" / "bin" / "python")

pytestmark = pytest.mark.timeout(420)


def needs(folder: str) -> pytest.MarkDecorator:
    return pytest.mark.skipif(not (PACKAGES / folder).exists(), reason=f"make all-user-tools installs {folder}")


@needs("redis-om")
def test_redis_om_for_python_finds_every_model_across_failover(tmp_path: Path) -> None:
    work_through_a_failover(tmp_path, PYTHON_OF_OM, ("om_models.py", "HashModel"), ("om_models.py", "JsonModel"))


@pytest.mark.nightly
@needs("redis-om-node/node_modules")
def test_redis_om_for_node_finds_every_entity_across_failover(tmp_path: Path) -> None:
    work_through_a_failover(tmp_path, "node", ("om_repositories.mjs", "HASH"), ("om_repositories.mjs", "JSON"))


@pytest.mark.nightly
@needs("langgraph")
def test_langgraph_keeps_every_thread_and_memory_across_failover(tmp_path: Path) -> None:
    programs = ("graph_checkpoints.py",), ("graph_store.py", "plain"), ("graph_store.py", "embeddings")
    work_through_a_failover(tmp_path, PYTHON_OF_LANGGRAPH, *programs)


@pytest.mark.nightly
@needs("langgraph")
def test_redisvl_finds_every_vector_across_failover(tmp_path: Path) -> None:
    work_through_a_failover(tmp_path, PYTHON_OF_LANGGRAPH, ("vector_indexes.py", "hash"), ("vector_indexes.py", "json"))


@pytest.mark.nightly
@needs("langgraph")
def test_redisvl_ranks_every_text_and_finds_every_route_across_failover(tmp_path: Path) -> None:
    ran = work_through_a_failover(tmp_path, PYTHON_OF_LANGGRAPH, ("ranked_texts.py",), ("semantic_routes.py",))
    assert "ft.aggregate" in ran


@pytest.mark.nightly
@needs("mem0")
def test_mem0_finds_every_memory_across_failover(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MEM0_TELEMETRY", "False")
    monkeypatch.setenv("MEM0_DIR", str(tmp_path / "mem0"))
    work_through_a_failover(tmp_path, PYTHON_OF_MEM0, ("agent_memories.py",))


@pytest.mark.nightly
@needs("venv")
def test_redis_py_finds_every_document_across_failover(tmp_path: Path) -> None:
    work_through_a_failover(tmp_path, str(PYTHON), ("redis_py_search.py", "2"), ("redis_py_search.py", "3"))


@pytest.mark.nightly
@needs("node_modules")
def test_node_redis_finds_every_document_across_failover(tmp_path: Path) -> None:
    work_through_a_failover(tmp_path, "node", ("node_redis_search.mjs", "2"), ("node_redis_search.mjs", "3"))
