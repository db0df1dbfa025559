"""The slot map takes the claim with the highest epoch, has no gaps, and never just assumes that a slot is local."""

from __future__ import annotations

from itertools import permutations

from msgspec.structs import replace

from kvservice.keyspace.slots import SLOTS
from kvservice.node.shard_map import Claim, Report, ShardMap
from kvservice.state_machine.shard_plan import Plan, Shard, ShardState
from kvservice.state_machine.tables.shards import ShardTable

SHARDS = tuple(Shard(number, f"id{number}", (), ShardState.ACTIVE) for number in range(3))
PLAN = Plan(1, SHARDS, bytes([1, 1, 2, 2]) + bytes(SLOTS - 4), 1, is_done=False)


def map_of_shard_1() -> tuple[ShardTable, ShardMap]:
    table = ShardTable()
    shard_map = ShardMap(table, lambda: Report(1, "id1"))
    table.begin(1, PLAN, 0)
    return table, shard_map


def test_slot_with_no_announced_owner_is_routed_by_slot_map_but_never_to_local_shard() -> None:
    assert [*map_of_shard_1()[1].owners[:5]] == [0, 0, 2, 2, 0]


def test_announcement_of_slot_owner_with_highest_epoch_wins_in_any_arrival_order() -> None:
    news = [(0, [Claim(0, SLOTS - 1, 0, 5)]), (2, [Claim(2, 3, 2, 6)]), (0, [Claim(3, 4, 0, 7), Claim(0, 0, 1, 8)])]
    for order in permutations(news):
        _table, shard_map = map_of_shard_1()
        for number, claims in order:
            shard_map.claimed(number, claims)
        assert [*shard_map.owners[:5]] == [1, 0, 2, 0, 0]


def test_delayed_announcement_of_slot_owner_does_not_return_slot_to_shard_that_gave_it_away() -> None:
    table, shard_map = map_of_shard_1()
    table.owned[2], table.epochs[2] = 1, 6
    table.changed()
    assert shard_map.owner_of(2) == 1
    table.owned[2], table.epochs[2] = 0, 7
    table.changed()
    shard_map.claimed(0, [Claim(2, 2, 1, 6)])
    assert shard_map.owner_of(2) == 2


def test_announcement_of_slot_owner_is_ignored_if_it_involves_unknown_or_replaced_shard() -> None:
    table, shard_map = map_of_shard_1()
    shard_map.claimed(2, [Claim(9, 9, 3, 6), Claim(10, 10, 2, 6)])
    assert [*shard_map.owners[9:11]] == [0, 2]
    table.plan = replace(PLAN, version=2, shards=(*SHARDS, Shard(3, "id3", (), ShardState.ACTIVE)))
    table.changed()
    assert [*shard_map.owners[9:11]] == [3, 2]
    table.plan = replace(PLAN, version=3, shards=(*SHARDS[:2], replace(SHARDS[2], cluster_id="restored")))
    table.changed()
    assert [*shard_map.owners[9:11]] == [0, 0]
