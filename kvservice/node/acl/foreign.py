"""ACL rules of Redis 8 and Valkey 9 that mean nothing here, and are left out when a file of users is read.

Guarantees: leaving them out grants nothing, because they name only commands that Redan lacks. A rule that limits a user
to some databases cannot be enforced and is refused. Any other unknown name is kept, so a misspelt ``-flushal`` fails.
Reference: COMMAND LIST and ACL CAT of Redis 8.8 and Valkey 9.1; the Redis documentation of ACL categories.
"""

from __future__ import annotations

from typing import Final

from kvservice.node.acl.rules import NO_DATABASE_RULES, BadRule
from kvservice.protocol.table import CommandTable
from kvservice.protocol.unsupported_types import unsupported_type
from kvservice.state_machine.behaviour_levels import ACL_FILES_NAME_AGGREGATION, ACL_FILES_NAME_JSON_AND_SEARCH

NAMES: Final = frozenset(
    b"""
    @array @bloom @cuckoo @cms @topk @tdigest @timeseries
    hotkeys hotkeys|get hotkeys|help hotkeys|reset hotkeys|start hotkeys|stop trimslots clusterscan
    commandlog commandlog|get commandlog|help commandlog|len commandlog|reset client|capa client|import-source
    cluster|migration cluster|slot-stats cluster|syncslots cluster|cancelslotmigrations cluster|flushslot
    cluster|getslotmigrations cluster|migrateslots
    """.split()
)
"""Besides the commands of the types that Redan lacks, and of any module, whose names have a dot."""


def without_foreign(table: CommandTable, rules: list[bytes], level: int) -> list[bytes]:
    """Return the rules of a user, with each selector joined, and b"" for each that is left out. Raise BadRule."""
    kept: list[bytes] = []
    limits_databases = False
    for rule in rules:
        word = rule.lower()
        if word in (b"alldbs", b"resetdbs") or word.startswith(b"db="):
            limits_databases = word != b"alldbs"
            kept.append(b"")
        elif rule[:1] == b"(" and rule[-1:] == b")":
            kept.append(b"(%b)" % b" ".join(without_foreign(table, rule[1:-1].split(), level)))
        else:
            kept.append(b"" if _is_foreign(table, word, level) else rule)
    if limits_databases:
        raise BadRule(NO_DATABASE_RULES)
    return kept


def _is_of_json_or_search(name: bytes) -> bool:
    return name in (b"@json", b"@search") or name.startswith((b"json.", b"ft."))


def _is_foreign(table: CommandTable, word: bytes, level: int) -> bool:
    name = word[1:]
    if word[:1] not in (b"+", b"-"):
        return False
    if level < ACL_FILES_NAME_JSON_AND_SEARCH and _is_of_json_or_search(name):
        return True
    if table.named(name) is not None:
        # A version that lacks this command takes it for one of a module.
        return level < ACL_FILES_NAME_AGGREGATION and name in (b"ft.aggregate", b"ft.tagvals")
    command = name.partition(b"|")[0]
    is_of_module = b"." in command and not command.startswith(b"redan.")
    return name in NAMES or is_of_module or unsupported_type(command) is not None
