"""Only the write interface changes the slot dicts, the indexes and the counters of a database.

The check reads source lines, because Python's parser cannot read Cython. It goes by names: a database is anything
called like one, and a local name or attribute that was assigned one of its dicts or lists stands for that container.
"""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

PACKAGE = Path(__file__).resolve().parents[1] / "kvservice"
INTERFACE = {"keyspace/database.py"}
# Lazy free takes apart what the interface has already detached from the database.
LAZY_FREE = "keyspace/lazy_free.py"

LIVE = "values|expires|expiry|large_slots|order|key_count|expiry_count|bytes_used|changes"
DETACHED = "retired|retired_key_bytes|dropped|flushed_keys"
DATABASE = r"(?:\b_?(?:db|database|base|left|right|ours|theirs|source|target|each)|databases\[[^]]*\])"
INDEXES = r"(?:\[(?:[^][]|\[[^]]*\])*\])*"
ASSIGNED = r"(?:, [\w.\[\]]+)* (?:[-+|]?=) "
MUTATORS = r"\.(?:add|append|clear|discard|discard_all|due|extend|load|pop|popitem|remove|setdefault|update)\("


def statements(source: str) -> Iterator[str]:
    """Yield the lines of code, with Cython's casts and item accessors rewritten as Python."""
    for line in re.sub(r'(?s)""".*?"""', "", source).splitlines():
        line = re.sub(r"<\w+[*?]?>|\s+#.*|^#.*", "", line).strip()
        line = re.sub(r"\b(?:list_item|PyList_GET_ITEM)\(([\w.]+), ([^()]+)\)", r"\1[\2]", line)
        for _ in range(2):
            line = re.sub(rf"(?<![\w\])])\(([\w.]+{INDEXES})(?: or {{}})?\)", r"\1", line)
        yield re.sub(r"^cdef (?:\w+\*? )(?=\w+ =)", "", line)


def writes(source: str, fields: str = f"{LIVE}|{DETACHED}") -> list[str]:
    """Return the lines that write a field of a database, directly or through an alias."""
    is_subclass = re.search(r"^class \w+\(\w*Database\)", source, re.MULTILINE)
    owner = rf"(?:{DATABASE}|\bself)" if is_subclass else DATABASE
    field = rf"{owner}\.(?:{fields})\b"
    aliases = {"found.keys"}
    found = []
    for line in statements(source):
        if re.match(r"(?:c?def|async def) .*:$", line):
            aliases = {name for name in aliases if "." in name}
        alias = rf"(?<![\w.])(?:{'|'.join(map(re.escape, aliases))})\b"
        either = f"(?:{field}|{alias})"
        if re.search(
            rf"{field}{INDEXES}{ASSIGNED}|{alias}\[.*\]{ASSIGNED}|{either}{INDEXES}{MUTATORS}"
            rf"|^del [\w.]*{either}\[|Py(?:Dict|List)_(?:Set|Del|Clear|Pop|SET)\w*\([\w.]*{either}",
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
        if name not in INTERFACE
        for line in (writes(source, LIVE) if name == LAZY_FREE else writes(source))
    ]
    assert wrong == []


@pytest.mark.parametrize(
    "source",
    [
        "db.values[slot][key] = value",
        "ctx.db.changes += 1",
        "self._db.key_count -= 1",
        "machine.databases[0].bytes_used = 0",
        "order, db.order = db.order, None",
        "db.values, other = [], 1",
        "del database.expires[slot][key]",
        "(db.expires[slot] or {}).pop(key)",
        "db.expiry.add(slot, 5)",
        "self._base.dropped += values",
        "values, expires = db.values, db.expires\nkeys = values[slot]\nkeys[key] = value",
        "if keys := db.values[slot]:\n    keys.clear()",
        "class Mine(Database):\n    def f(self):\n        self.key_count += 1",
        "cdef dict keys = (<list>db.values)[found.slot]\nkeys.setdefault(key, value)",
        "(<dict>(<list>db.values)[slot])[key] = value",
        "self._values = db.values\ncdef int f(self):\n    cdef PyObject* keys = list_item(<PyObject*>self._values, n)\n"
        "    PyDict_SetItem(<object>keys, key, value)",
        "PyDict_DelItem(<object>found.keys, key)",
    ],
)
def test_source_code_lint_detects_each_form_of_direct_write_to_database_internals(source: str) -> None:
    assert len(writes(source)) == 1


@pytest.mark.parametrize(
    "source",
    [
        "value = db.values[slot].get(key)",
        "if db.key_count == 0 or db.changes >= 1:",
        "keys = dict(db.values[slot])\nkeys.pop(key)",
        "keys = db.values[slot]\ndef other(keys):\n    keys.pop(key)",
        "self.bytes_used += 1",
        "node.values.append(body)",
    ],
)
def test_lint_against_direct_database_writes_ignores_reads_and_unrelated_objects(source: str) -> None:
    assert writes(source) == []
