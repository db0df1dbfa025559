"""Users that Redis 8.8 and Valkey 9.1 have saved are read, and may do no more here than there."""

from __future__ import annotations

import pytest

from kvservice.node.acl.file import BadUserFile, users_of
from kvservice.node.commands.registry import TABLE


def rules(text: str) -> bytes:
    return users_of(TABLE, [f"user a {text}"], "file")[b"a"]


def test_rules_about_what_redan_lacks_change_nothing() -> None:
    saved = "on ~* db=1 alldbs +@all -@array -@JSON -FT.DROPINDEX -client|capa (alldbs +get +json.get +@search)"
    assert rules(saved) == rules("on ~* +@all (+get)")


@pytest.mark.parametrize("rule", ["-flushal", "-@dangerus", "-config|sett", "-redan.nothing", "db=0", "resetdbs"])
def test_a_rule_that_may_have_been_meant_to_deny_something_is_refused(rule: str) -> None:
    with pytest.raises(BadUserFile, match="file:1: "):
        rules(f"on ~* +@all {rule}")
