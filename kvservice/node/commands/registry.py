"""All commands: the table that dispatch, COMMAND, admission and the reference pages read.

A new data type adds its family's ROWS here.
"""

from __future__ import annotations

from typing import Final

from kvservice.commands import pubsub
from kvservice.commands.fast_cases import with_fast_cases
from kvservice.commands.generic import dump, expire, keys, objects, scan, sort
from kvservice.commands.geo import places as geo_places
from kvservice.commands.geo import searching
from kvservice.commands.hashes import hashes
from kvservice.commands.hyperloglog import hyperloglog
from kvservice.commands.internal import (
    backups,
    blocked_clients,
    cluster_reads,
    debug_reads,
    feature_level,
    importing,
    key_ranges,
    leases,
    locks,
    notifications,
    request_ids,
    settings,
    transactions,
    txn,
    users,
    versions,
)
from kvservice.commands.lists import blocking as waiting_lists
from kvservice.commands.lists import positions, push_pop
from kvservice.commands.scripting import functions, scripts
from kvservice.commands.sets import combined, sets
from kvservice.commands.sorted_sets import blocking as waiting_sorted_sets
from kvservice.commands.sorted_sets import combining, members, popping, sampling, selecting
from kvservice.commands.streams import entries, groups, information, pending, ranges, reading, reading_groups
from kvservice.commands.strings import bitfield, bits, counters, lcs, strings
from kvservice.node.commands import lock_waits, server_rows
from kvservice.node.commands.timing import watch
from kvservice.protocol.table import CommandTable

FAMILIES: Final = (
    strings,
    counters,
    lcs,
    bits,
    bitfield,
    hashes,
    sets,
    combined,
    push_pop,
    positions,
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

TABLE: Final = CommandTable(with_fast_cases(spec) for family in FAMILIES for spec in family.ROWS)
for each in TABLE.specs:
    watch(each)
TABLE.add_internal(request_ids.specs(TABLE.find_any))
TABLE.add_internal(transactions.specs(TABLE))
TABLE.add_internal(txn.specs(TABLE) + versions.ROWS)
TABLE.add_internal(blocked_clients.specs(TABLE))
TABLE.add_internal(scripts.INTERNAL + functions.INTERNAL + pubsub.INTERNAL)
TABLE.add_internal(feature_level.ROWS)
TABLE.add_internal(importing.ROWS)
TABLE.add_internal(settings.ROWS + users.ROWS + backups.ROWS)
TABLE.add_internal(debug_reads.ROWS)
TABLE.add_internal(cluster_reads.ROWS)
TABLE.add_internal(notifications.ROWS)
TABLE.add_internal(leases.specs(TABLE))
TABLE.add_internal([*locks.ROWS, lock_waits.ROW])
TABLE.add_internal(sets.INTERNAL)
TABLE.add_internal(key_ranges.specs(TABLE))
