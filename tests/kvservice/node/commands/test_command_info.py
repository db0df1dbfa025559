"""The rows of the command table say what a real redis-server's COMMAND INFO says."""

from __future__ import annotations

from typing import NamedTuple

import pytest

from kvservice.node.commands.registry import TABLE
from kvservice.protocol.table import CommandSpec, Plane
from tests.harness.command_tables import MODULE_GROUPS, descriptions_of, fields_of, recordings
from tests.harness.oracle import RECORDED, REDIS_7_0, Oracle
from tests.harness.resp2 import bulk_of, parts_of

ROWS = {spec.name: spec for spec in TABLE.specs if spec.plane is Plane.DATA and spec.group not in MODULE_GROUPS}
ROWS |= {sub.name: sub for spec in ROWS.values() for sub in spec.subcommands.values()}
OTHER_ARITY = {"zrank": -3, "zrevrank": -3}
"""Since 7.2, which is what we answer."""


class Facts(NamedTuple):
    """What COMMAND INFO tells of a command and both versions agree on."""

    name: str
    arity: int
    flags: set[str]
    first_key: int
    last_key: int
    key_step: int
    categories: set[str]


def facts_of(spec: CommandSpec) -> Facts:
    """Return what our row says."""
    keys = spec.keys
    # Of a shard's channel Redis shows the place, though it is no key.
    moves = spec.find_keys and not spec.subcommands and spec.group != "pubsub"
    shown = spec.flags | {"movablekeys"} if moves else spec.flags
    return Facts(spec.name, spec.arity, set(shown), keys.first, keys.last, keys.step, set(spec.categories))


def facts_from(reply: bytes) -> Facts:
    """Return what one element of a raw COMMAND INFO reply says."""
    raw_name, arity, flag_set, first, last, step, categories = parts_of(reply)[:7]
    name = bulk_of(raw_name).decode()
    its_flags = {text[1:-2].decode() for text in parts_of(flag_set)}
    if "blocking" in its_flags:
        its_flags.discard("noscript")  # scripts may call them since 7.2, where they do not wait
    return Facts(
        name,
        OTHER_ARITY.get(name, int(arity[1:])),
        its_flags,
        int(first[1:]),
        int(last[1:]),
        int(step[1:]),
        {text[2:-2].decode() for text in parts_of(categories)},
    )


@pytest.mark.parametrize("name", sorted(ROWS))
def test_command_table_arity_flags_keys_and_categories_match_redis(oracle: Oracle, name: str) -> None:
    assert facts_of(ROWS[name]) == facts_from(descriptions_of(name, oracle)[0].info)


@pytest.mark.parametrize("name", sorted(ROWS))
def test_command_table_has_summary_complexity_and_redis_group_and_version(oracle: Oracle, name: str) -> None:
    spec = ROWS[name]
    description = descriptions_of(name, oracle)[0]
    theirs = fields_of(description.docs)
    assert spec.group.encode() == bulk_of(theirs[b"group"])
    if not name.endswith("|help"):  # ours come with the first container, Redis's were added one by one
        assert spec.since.encode() == bulk_of(theirs[b"since"])
    assert spec.summary.endswith(".")
    assert len(spec.summary) > 10
    if description.server == REDIS_7_0:
        assert spec.summary.rstrip(".").encode() != bulk_of(theirs[b"summary"]), "the summary is in our own words"
    assert spec.complexity.startswith("O(") or spec.subcommands


@pytest.mark.tools
def test_saved_command_descriptions_match_those_of_real_redis_and_valkey_servers() -> None:
    for server, contents in recordings().items():
        assert contents.splitlines() == (RECORDED / server.name / "commands.txt").read_bytes().splitlines()
