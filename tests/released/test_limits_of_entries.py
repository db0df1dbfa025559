"""The limits that decide what a log entry does or answers have their released values.

Do not update a number here. With another value, a node replays old entries differently, and diverges from the members
of a release. Keep the old value for old entries, and use the new one from a new feature level on.
The limits of reads count too, because the reply to a transaction with a request id is part of the state.
"""

from importlib import import_module

import pytest

from kvservice.protocol.reply_size import size_of
from tests.harness.process import ROOT

LIMITS = {
    "commands.base.blocking": {"TIMEOUT_MS_MAX": 9_223_369_837_831_520_255},
    "commands.base.list_encodings": {
        "BYTES_MAX": (4096, 8192, 16384, 32768, 65536),
        "SAFE_BYTES_MAX": 8192,
        "SMALL_MAX": 16_384,
    },
    "commands.base.long_double": {"TEXT_BYTES_MAX": 5119, "DECIMALS": 17},
    "commands.base.random_members": {"REPEATED_MAX": 1 << 20},
    "commands.generic.dump": {"WHOLE_STRING_BYTES_MAX": 32 << 20},
    "commands.generic.sort": {"STORED_BYTES_MAX": 256 << 20},
    "commands.hashes.expired_fields": {"UNNAMED_MAX": 32},
    "commands.hashes.field_expiry": {"REPEATED_BYTES_MAX": 256 << 20},
    "commands.hashes.random_fields": {"DRAWS_MAX": 500},
    "commands.internal.held_deadlines": {
        "HOLD_MS": 223_000_000_000_000,
        "FIELD_HOLD_MS": 60_300_000_000_000,
        "HELD_SPAN_MS": 10_000_000_000_000,
    },
    "commands.internal.importing": {"KEYS_MAX": 10_000, "RELEASED_KEYS_MAX": 5000, "RELEASED_SLOTS_MAX": 1024},
    "commands.internal.key_ranges": {"DELETED_MAX": 100_000},
    "commands.internal.notifications": {"KEPT_MS": 3_600_000},
    "commands.internal.shard_copies": {"VERSION_STEP": 4096 << 20, "HOLDS_MAX": 100},
    "commands.search.indexes": {
        "USAGE_MAX": (32_768, 8192, 262_144, 8 << 20),
        "INDEXES_MAX": 4096,
        "ALIASES_MAX": 4096,
        "LEVEL_6_INDEXES_MAX": 128,
        "OVERLAP_MAX": 16,
        "PARSED_BYTES_MAX": 262_144,
        "LEVEL_6_ALIASES_MAX": 1024,
        "NAME_BYTES_MAX": 1024,
        "DELETED_KEYS_MAX": 100_000,
        "DELETION_UNITS_MAX": 5_000_000,
    },
    "commands.streams.ids": {"ID_TEXT_BYTES_MAX": 127},
    "commands.streams.information": {"SHOWN_COUNT": 10},
    "commands.streams.pending": {"CLAIMED_COUNT": 100, "LOOKED_AT_FACTOR": 10},
    "commands.streams.adding": {"NODES_TRIMMED_MAX": 100, "TRIMMED_DEFAULT": 10_000, "TRIMMED_MAX": 1_000_000},
    "commands.strings.lcs": {"CELL_BYTES": 4},
    "documents.limits": {
        "DOCUMENT_BYTES_MAX": 16 << 20,
        "VALUES_MAX": 500_000,
        "DEPTH_MAX": 127,
        "DIGITS_MAX": 309,
        "PATH_BYTES_MAX": 4096,
        "PATH_NESTING_MAX": 16,
        "MATCHES_MAX": 100_000,
        "VISITS_MAX": 3_000_000,
        "OUTPUT_BYTES_MAX": 64 << 20,
    },
    "documents.text": {"PIECE_BYTES": 32_768},
    "keyspace.encoding_limits": {
        "THRESHOLDS": {
            "list-max-listpack-size": "-2",
            "list-compress-depth": "0",
            "hash-max-listpack-entries": "512",
            "hash-max-listpack-value": "64",
            "set-max-intset-entries": "512",
            "set-max-listpack-entries": "128",
            "set-max-listpack-value": "64",
            "zset-max-listpack-entries": "128",
            "zset-max-listpack-value": "64",
            "stream-node-max-bytes": "4096",
            "stream-node-max-entries": "100",
            "hll-sparse-max-bytes": "3000",
            "stream-idmp-duration": "100",
            "stream-idmp-maxsize": "100",
        }
    },
    "keyspace.pausing": {"PIECE": 500},
    "keyspace.value_types": {"EMBSTR_BYTES_MAX": 44},
    "keyspace.values": {"STRING_BYTES_MAX": 512 << 20},
    "protocol.glob": {"STARS_MAX": 1000},
    "protocol.reply_codec": {"_FRAMES_MAX": 800, "_ARRAY_FRAMES": 2, "_EXTENSION_FRAMES": 4},
    "protocol.reply_size": {"HEAD_BYTES": 12},
    "protocol.scopes": {"SCOPED_BYTES_MAX": 262_144},
    "rdb.documents": {"CBOR_EXCESS_BYTES_MAX": 4_000_000},
    "rdb.lzf": {"RATIO_MAX": 90},
    "search.arguments": {"NUMBER_BYTES_MAX": 400, "SHOWN_BYTES_MAX": 128},
    "search.definitions": {
        "FIELDS_MAX": 256,
        "PREFIXES_MAX": 64,
        "DEFINITION_BYTES_MAX": 32_768,
        "DIMENSIONS_MAX": 32_768,
    },
    "search.field_values": {
        "ROW_BYTES_MAX": 16 << 20,
        "LIST_BYTES_MAX": 1 << 20,
        "NUMBERS_PIECE_BYTES": 1024,
        "UNCHECKED_BYTES_MAX": 64,
        "DOCUMENT_BYTES_PER_UNIT": 2048,
        "JSON_BYTES_PER_UNIT": 256,
        "HASH_BYTES_PER_UNIT": 4096,
        "LATITUDE_MAX": 85.05112878,
    },
    "state_machine.shard_plan": {"SHARDS_MAX": 32},
    "state_machine.tables.backups": {"BACKUPS_MAX": 20},
    "state_machine.tables.blocked_clients": {
        "BYTES_MAX": 64 << 20,
        "KEYS_BYTES_MAX": 80 << 20,
        "QUEUE_BYTES": 500,
        "QUEUED_BYTES": 120,
        "GIVEN_MAX": 10_000,
        "GIVEN_MS": 10_000,
        "REFUSED_MAX": 10_000,
    },
    "state_machine.tables.leases": {"LEASES_MAX": 200_000, "KEYS_MAX": 10_000, "BYTES_MAX": 256 << 20},
    "state_machine.tables.locks": {"LOCKS_MAX": 10_000, "LOCKS_BYTES_MAX": 64 << 20, "WAITS_MAX": 100_000},
    "state_machine.tables.request_ids": {
        "REQUESTS_MAX": 100_000,
        "BYTES_MAX": 32 << 20,
        "REPLY_BYTES_MAX": 1 << 20,
        "SHORT_REPLY_BYTES": 64,
        "MEASURED_BYTES_MAX": 128 << 20,
    },
    "state_machine.tables.retries": {"RETRIED_MAX": 50_000, "AGE_MS_MAX": 1 << 60},
    "state_machine.tables.scripts": {"PASSING_MAX": 500, "RECENT_MAX": 100},
    "state_machine.tables.subscriptions": {"BYTES_MAX": 64 << 20},
    "state_machine.tables.versions": {
        "BYTES_MAX": 16 << 20,
        "KEPT_MS": 86_400_000,
        "RENEWED_MS": 600_000,
        "FORGOTTEN_MAX": 200,
    },
    "state_machine.tables.watched_keys": {"BYTES_MAX": 16 << 20},
    "structures.expiring_hash": {"DEADLINE_MAX_MS": 70_368_744_177_663},
    "structures.idempotence": {
        "DURATION_S": 100,
        "IDS_MAX": 100,
        "DURATIONS_S": range(1, 86401),
        "SIZES": range(1, 10001),
        "RECLAIMED_MAX": 2,
    },
    "structures.entries": {"LISTPACK_BYTES_MAX": 1024 << 20},
    "structures.stream_nodes": {
        "EMPTY_NODE_BYTES": 13,
        "NUMBER_BYTES": ((12, 3), (15, 4), (23, 5), (31, 6)),
        "LONG_NUMBER_BYTES": 10,
    },
}


@pytest.mark.parametrize("path", LIMITS)
def test_limits_that_decide_log_entries_have_their_released_values(path):
    module = import_module(f"kvservice.{path}")
    assert {name: getattr(module, name) for name in LIMITS[path]} == LIMITS[path]


def test_estimated_size_of_replies_is_as_released():
    assert (size_of(1), size_of(b""), size_of([])) == (16, 12, 12)


def test_sparse_hyperloglog_merges_as_many_runs_as_released():
    # It is a constant of C, which the compiled module does not export.
    assert "MERGED_RUNS = 5 " in (ROOT / "kvservice/commands/hyperloglog/registers_compiled.pyx").read_text()
