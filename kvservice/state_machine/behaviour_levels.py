"""The feature level at which each behaviour of log entries changed, for the levels that are only replayed.

An entry must do what it did in the release that logged it, and its reply too: the reply to a call with a request id is
part of the state, even that of a read in a transaction. So code that applies entries compares ``tables.level`` with one
of these names. Each name says what holds from that level on, and its docstring says what happens below.

Nothing here may change or be removed. Code that only serves clients or proposes entries needs none of it, because it
runs only from OLDEST_SERVING_LEVEL on. state_machine/released_keys has the key finders of old levels.
"""

from typing import Final

# -- level 2 -----------------------------------------------------------------------------------------------------------

RESTORE_TAKES_COLLECTIONS: Final = 2
"""Only strings exist."""

# -- level 3 -----------------------------------------------------------------------------------------------------------

SET_COMPARES: Final = 3
"""IFEQ, IFNE, IFDEQ and IFDNE are syntax errors."""
BITOP_HAS_MORE_OPERATIONS: Final = 3
"""DIFF, DIFF1, ANDOR and ONE are syntax errors."""
UNCHANGED_BITS_KEEP_WATCHES: Final = 3
"""SETBIT and BITFIELD break a WATCH even if no bit changes."""
SCAN_OMITS_VALUES: Final = 3
"""NOVALUES of HSCAN and NOSCORES of ZSCAN are syntax errors."""
AGGREGATE_COUNTS: Final = 3
"""AGGREGATE COUNT of ZUNION and ZINTER is a syntax error."""
SORT_STORES_LIMITED_BYTES: Final = 3
"""SORT with GET and STORE has no limit."""
STREAMS_HAVE_REDIS_8_OPTIONS: Final = 3
"""CLAIM, the id ``+``, and the options of XADD and XTRIM for references and producers are unknown words."""
GROUP_LAG_IS_AS_IN_REDIS: Final = 3
"""The entries that a consumer group has read, and its lag, are counted differently after deletions."""
DELIVERY_COUNT_SATURATES: Final = 3
"""The highest delivery count is incremented like any other."""
UNCHANGED_XSETID_KEEPS_WATCHES: Final = 3
"""XSETID breaks a WATCH even if it changes nothing."""
RDB_OF_REDIS_8_IS_READ: Final = 3
"""RESTORE and imports refuse the RDB versions and types after Redis 7.2."""
RDB_STREAMS_ARE_READ_AS_IN_REDIS: Final = 3
"""Some streams that Redis accepts are refused."""
FUNCTION_FLUSH_CHECKS_ARITY: Final = 3
"""Too many arguments give the error of an unknown option."""
SCRIPTS_ARE_ORDERED_BY_USE: Final = 3
"""Cached scripts are evicted in the order of their first use."""
REQUEST_IDS_HAVE_TIMES: Final = 3
"""The time of every request id is 0."""
BLOCKED_CLIENTS_HAVE_ONE_ORDER: Final = 3
"""Their order depends on whether compiled code ran a SET, which state_machine/released_sets reproduces."""
PUTTING_BACK_KEEPS_DATABASE: Final = 3
"""After the elements of a dead node's clients are put back, the entry goes on in the database of the last one."""
MISSING_DATABASE_STOPS_NODE: Final = 3
"""A node that lacks the database of a write goes on without the write."""

# -- level 4 -----------------------------------------------------------------------------------------------------------

LONG_STRINGS_ARE_PAGED: Final = 4
"""RESTORE stores a long string whole, and snapshots and parcels have it in one piece."""
SORT_SKIPS_DESTINATION: Final = 4
"""The slot check takes the argument of STORE for an option."""
RETRIED_READS_SKIP_DIGEST: Final = 4
"""The stored reply to a retried transaction, which includes its reads, enters the digest."""
UNWATCH_TAKES_DUPLICATES: Final = 4
"""A name that comes twice makes the command fail."""
DEFECT_SAYS_PARTLY_APPLIED: Final = 4
"""The error of a write that hit a bug does not say that it may be partly applied."""

# -- level 5 -----------------------------------------------------------------------------------------------------------

EVICTIONS_ARE_COUNTED: Final = 5
"""The table of imports does not count evicted keys."""
HELD_EXPIRY_IS_RELEASED_BY_SLOT: Final = 5
"""The entry that releases the held expiry times of an import may stop inside a slot."""

# -- level 6 -----------------------------------------------------------------------------------------------------------

DOCUMENTS_ARE_READ: Final = 6
"""RESTORE and imports refuse JSON documents, as they do the values of other modules."""
POPS_ARE_KEPT_UNTIL_CONFIRMED: Final = 6
"""Only the last replies to blocked clients are kept, for a limited time."""
ACL_FILES_NAME_JSON_AND_SEARCH: Final = 6
"""Such rules are left out of the users of a file, and so of its stored fingerprint."""

# -- level 7 -----------------------------------------------------------------------------------------------------------

INDEXES_SHARE_A_BUDGET: Final = 7
"""There can be 128 indexes and 1,024 aliases, with 256 KiB of paths and stop words."""
ACL_FILES_NAME_AGGREGATION: Final = 7
"""Rules that name FT.AGGREGATE or FT.TAGVALS are left out likewise."""

# -- level 8 -----------------------------------------------------------------------------------------------------------

WRITE_REPLIES_ARE_LIMITED: Final = 8
"""A write may remove and return any number of elements and bytes."""
STREAMS_LIMIT_REPEATS: Final = 8
"""A reply may repeat the entries of a stream any number of times."""
SORT_LIMITS_REPEATS: Final = 8
"""The GET patterns of SORT may repeat values without limit, and a short stored result has the limit of a long one."""
AWAITED_KEYS_ARE_LIMITED: Final = 8
"""The queues of the keys that blocked clients wait for have no limit of their own."""
EVERY_RDB_VERSION_IS_READ: Final = 8
"""RESTORE refuses the RDB versions after Redis 8.8, except that of Valkey 9."""
RETRIES_HAVE_AGES: Final = 8
"""Neither the state nor a parcel records when a request id was last forgotten."""
LONG_REPLIES_GO_BEFORE_IDS: Final = 8
"""A full table of request ids forgets the oldest id, however long the other replies are."""
SETTINGS_CAN_REPLACE_ONLY_STORED: Final = 8
"""REDAN.SETTINGS has no option to change only the values that the cluster has."""
PASSWORD_IS_REPLICATED: Final = 8
"""A shard refuses the shared state of a cluster that stores ``requirepass``."""
DIGEST_SKIPS_LONG_LISTS: Final = 8
"""A step of the digest hashes a database's list of keys however long it is."""
SHARDS_OFFSET_INDEXES: Final = 8
"""The log indexes that clients see have an offset only if the cluster's id says that it was restored."""

# -- level 9 -----------------------------------------------------------------------------------------------------------

MOVES_ARE_FINAL: Final = 9
"""The element that a blocking move took for a client which has gone is moved back, and any push serves a move."""
PUTTING_BACK_FOLLOWS_DELETIONS: Final = 9
"""A popped element is put back although its key has been deleted, flushed or has expired since."""
REPLIES_ARE_HELD_FOR_RETRIES: Final = 9
"""The table of request ids keeps no reply above 1 MiB, and newer replies can displace one at any time."""
