"""All commands: the table that dispatch, COMMAND, admission and the reference pages read.

A new data type adds its family's ROWS here.
"""

from __future__ import annotations

from typing import Final

from kvservice.commands import (
    backups,
    cluster_reads,
    debug_reads,
    dump,
    expire,
    functions,
    importing,
    key_ranges,
    keys,
    leases,
    levels,
    locks,
    news,
    objects,
    once,
    pubsub,
    scan,
    scripts,
    settings,
    sort,
    transactions,
    txn,
    users,
    versions,
    waiting,
)
from kvservice.node_commands import lock_waits, server_rows
from kvservice.node_commands.watched import watch
from kvservice.protocol.table import CommandTable
from kvservice.types.geo import places as geo_places
from kvservice.types.geo import searching
from kvservice.types.hashes import hashes
from kvservice.types.hyperloglog import hyperloglog
from kvservice.types.lists import ends, places
from kvservice.types.sets import combined, sets
from kvservice.types.sorted_sets import combining, members, popping, sampling, selecting
from kvservice.types.streams import entries, groups, information, pending, ranges, reading, reading_groups
from kvservice.types.strings import bitfield, bits, counters, lcs, strings
from kvservice.types.usual import with_usual_cases
from kvservice.types.waiting import lists as waiting_lists
from kvservice.types.waiting import sorted_sets as waiting_sorted_sets

FAMILIES: Final = (
    strings,
    counters,
    lcs,
    bits,
    bitfield,
    hashes,
    sets,
    combined,
    ends,
    places,
    members,
    selecting,
    popping,
    combining,
    sampling,
    entries,
    ranges,
    reading,
    groups,
    reading_groups,
    pending,
    information,
    geo_places,
    searching,
    hyperloglog,
    waiting_lists,
    waiting_sorted_sets,
    keys,
    expire,
    scan,
    sort,
    dump,
    objects,
    scripts,
    functions,
    pubsub,
    server_rows,
)

TABLE: Final = CommandTable(with_usual_cases(row) for family in FAMILIES for row in family.ROWS)
for each in TABLE.rows:
    watch(each)
TABLE.add_internal(once.rows(TABLE.find_any))
TABLE.add_internal(transactions.rows(TABLE))
TABLE.add_internal(txn.rows(TABLE) + versions.ROWS)
TABLE.add_internal(waiting.rows(TABLE))
TABLE.add_internal(scripts.INTERNAL + functions.INTERNAL + pubsub.INTERNAL)
TABLE.add_internal(levels.ROWS)
TABLE.add_internal(importing.ROWS)
TABLE.add_internal(settings.ROWS + users.ROWS + backups.ROWS)
TABLE.add_internal(debug_reads.ROWS)
TABLE.add_internal(cluster_reads.ROWS)
TABLE.add_internal(news.ROWS)
TABLE.add_internal(leases.rows(TABLE))
TABLE.add_internal([*locks.ROWS, lock_waits.ROW])
TABLE.add_internal(sets.INTERNAL)
TABLE.add_internal(key_ranges.rows(TABLE))
