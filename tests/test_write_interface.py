"""Only the write interface changes the table, the indexes and the counters of a database.

The check reads source lines, because Python's parser cannot read Cython. It goes by names: a database is anything
called like one, and a name or attribute that was assigned its table or one of its lists stands for that container.
"""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvservice.keyspace.key_table import KeyTable

PACKAGE = Path(__file__).resolve().parents[1] / "kvservice"
INTERFACE = {"keyspace/database.py"}
# Lazy free takes apart what the interface has already detached from the database.
LAZY_FREE = "keyspace/lazy_free.py"

LIVE = "table|order|key_count|expiry_count|bytes_used|changes"
DETACHED = "retired|retired_key_bytes|dropped|flushed_keys"
DATABASE = r"(?:\b_?(?:db|database|base|left|right|ours|theirs|source|target|each)|databases\[[^]]*\])"
INDEXES = r"(?:\[(?:[^][]|\[[^]]*\])*\])*"
ASSIGNED = r"(?:, [\w.\[\]]+)* (?:[-+|]?=) "
TABLE_MUTATORS = {"put", "set_time", "remove", "load", "free"}
TABLE_READERS = {
    "advance", "branch_bytes", "check_invariants", "cost_at", "count_due_in_slot", "count_in_slot", "depth", "due",
    "earliest_ms", "entries_in", "estimate_due", "expiry_count", "get", "key_at", "keys_around", "keys_in", "next_slot",
    "object_at", "place_of", "prefetch_keys", "slot_of", "spans", "time_of",
}  # fmt: skip
MUTATORS = rf"\.(?:add|append|clear|discard|discard_all|extend|pop|{'|'.join(TABLE_MUTATORS)})\("


def statements(source: str) -> Iterator[str]:
    """Yield the lines of code, with Cython's casts removed."""
    for line in re.sub(r'(?s)""".*?"""', "", source).splitlines():
        line = re.sub(r"<\w+[*?]?>|\s+#.*|^#.*", "", line).strip()
        for _ in range(2):
            line = re.sub(rf"(?<![\w\])])\(([\w.]+{INDEXES})(?: or {{}})?\)", r"\1", line)
        yield re.sub(r"^cdef (?:\w+\*? )(?=\w+ =)", "", line)


def writes(source: str, fields: str = f"{LIVE}|{DETACHED}") -> list[str]:
    """Return the lines that write a field of a database, directly or through an alias."""
    is_subclass = re.search(r"^class \w+\(\w*Database\)", source, re.MULTILINE)
    owner = rf"(?:{DATABASE}|\bself)" if is_subclass else DATABASE
    field = rf"{owner}\.(?:{fields})\b"
    # A table can also be passed to a function, or be kept by an object such as a walk.
    tables = set(re.findall(r"(\w+): KeyTable\b", source) + re.findall(r"\bKeyTable (\w+)", source))
    tables |= {f"self.{name}" for name in tables} | {"walk.table"}
    aliases = set(tables)
    found = []
    for line in statements(source):
        if re.match(r"(?:c?def|async def) .*:$", line):
            aliases = tables | {name for name in aliases if "." in name}
        alias = rf"(?<![\w.])(?:{'|'.join(map(re.escape, aliases))})\b"
        either = f"(?:{field}|{alias})"
        if re.search(
            rf"{field}{INDEXES}{ASSIGNED}|{alias}\[.*\]{ASSIGNED}|{either}{INDEXES}{MUTATORS}"
            rf"|^del [\w.]*{either}\[",
            line,
        ):
            found.append(line)
        targets, _, sources = line.partition(" = ")
        pairs = [*zip(targets.split(", "), sources.split(", "), strict=False), *re.findall(r"(\w+) := ([^):]+)", line)]
        aliases |= {name for name, value in pairs if re.fullmatch(rf"[\w.]*{either}{INDEXES}(?: or {{}})?", value)}
    return found


@pytest.mark.slow
def test_only_database_module_modifies_database_internals() -> None:
    sources = {
        str(path.relative_to(PACKAGE)): path.read_text(encoding="utf-8")
        for path in PACKAGE.rglob("*.p*")
        if path.suffix in (".py", ".pyx", ".pxd", ".pxi")
    }
    assert writes(sources[LAZY_FREE])
    wrong = [
        f"{name}: {line}"
        for name, source in sorted(sources.items())
        if name not in INTERFACE and not name.startswith("keyspace/key_table")
        for line in (writes(source, LIVE) if name == LAZY_FREE else writes(source))
        if not (name == LAZY_FREE and ".free(" in line)
    ]
    assert wrong == []


def test_every_method_of_the_table_is_known_to_change_keys_or_not() -> None:
    assert {name for name in vars(KeyTable) if not name.startswith("_")} == TABLE_MUTATORS | TABLE_READERS


@pytest.mark.parametrize(
    "source",
    [
        "db.table.put(key, value)",
        "ctx.db.changes += 1",
        "self._db.key_count -= 1",
        "machine.databases[0].bytes_used = 0",
        "order, db.order = db.order, None",
        "db.table, other = [], 1",
        "del database.retired[:1]",
        "db.order.add(key)",
        "self._base.dropped += values",
        "table, order = db.table, db.order\ntable.set_time(key, 5)",
        "if table := db.table:\n    table.free(1)",
        "def drop(table: KeyTable, key):\n    table.remove(key)",
        "walk.table.load(values, None)",
        "class Mine(Database):\n    def f(self):\n        self.key_count += 1",
        "(<KeyTable>db.table).put(key, value)",
        "cdef KeyTable _table\ncdef int f(self):\n    self._table.remove(key)",
    ],
)
def test_source_code_lint_detects_each_form_of_direct_write_to_database_internals(source: str) -> None:
    assert len(writes(source)) == 1


@pytest.mark.parametrize(
    "source",
    [
        "value = db.table.get(key)",
        "if db.key_count == 0 or db.changes >= 1:",
        "keys = list(db.table)\nkeys.remove(key)",
        "keys = db.table\ndef other(keys):\n    keys.remove(key)",
        "self.bytes_used += 1",
        "node.table.remove(body)",
    ],
)
def test_lint_against_direct_database_writes_ignores_reads_and_unrelated_objects(source: str) -> None:
    assert writes(source) == []
