"""Feature levels: one number for the log entries and state that a version of the program can read.

Anything that an earlier version could not read, such as a new command in the log or a new state table, has the level of
the first version that can. A cluster uses it only once every member has announced that level in its greeting.

A node replays a log of any level, but serves only from OLDEST_SERVING_LEVEL on, and refuses older peers. So only code
that applies entries or reads stored data may ask for a lower level.

1. Keys, members, and the replies kept for request-id deduplication.
2. Transactions, scripts, the other state tables (kvservice/state_machine/tables/registry), and the origin header that
   identifies forwarded calls in an entry (kvservice/protocol/origins).
3. Commands and options that came after Redis 7.2, and corrections to what some entries do and return. Entries from
   before this level replay as they did then.
4. The number of databases as replicated state, pops that are offered to another shard, the scripts in every parcel,
   long strings in pieces in snapshots and parcels, and further corrections.
5. Owners of leases and request ids, commands above 33 MiB, the record of an import, and the release of all held expiry
   times of a slot in one entry.
6. JSON documents and indexes. Popped elements are kept until their node has confirmed their delivery, or is treated as
   failed.
7. Ranked queries, FT.AGGREGATE, FT.TAGVALS, the default dialect and scorer, and more indexes and aliases. Every
   member grants and honours read leases (replication/lease_grants).
8. Absolute times are refused while the log's time is far ahead, and that time can be set back. The voters' memory
   limits as replicated state, and limits on the keys that blocked clients wait for, on what a reply repeats, and on
   what one write answers or SORT stores. Text queries are ranked by default. A retry carries its age, and is refused if
   its request id may have been forgotten; long replies are dropped before their ids. RESTORE reads every RDB version.
   Only the leader has the keys of WATCH.
9. A blocking move is never undone, and waits for its client's node. Popped elements that are put back share the fate of
   their key. The reply to a write with a request id that returns data is held for its retry.
"""

from typing import Final

OLDEST_LEVEL: Final = 1
"""The level of a version that announces none, and of every cluster until it is raised."""
OLDEST_SERVING_LEVEL: Final = 8
"""No data command is served, and no peer is accepted, below this level. The previous release must support it."""
NEWEST_LEVEL: Final = 9
"""What this version can read."""

ADVICE_FOR_OLD_RELEASES: Final = (
    "Stop all nodes and start them with the new version, or first upgrade them one at a time to 0.7.0"
)
ADVICE_FOR_HELD_UPGRADES: Final = (
    "Finish the held upgrade first: restart each node in turn with 0.7.0 and without feature_level_max"
)
