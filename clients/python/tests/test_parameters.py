"""Every duration may be a timedelta, and a wrong choice is answered with the right ones. No request is sent."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from datetime import timedelta
from typing import Any, Literal, TypeAliasType, get_args, get_origin, get_type_hints

import pytest

from redan_client import Client, Lease, Lock, Settings
from redan_client.calls import milliseconds

ADDRESS = "127.0.0.1:1"
REQUIRED: dict[str, Any] = {"fields": {"f": "v"}, "scores": {"m": 1}, "version": 1, "lease_id": 1, "ttl": 5}


class Sent(Exception):  # noqa: N818 - no error
    """Carries the call that the client would have made."""


class Unconnected(Client):
    def _run(self, call: Any, settings: Any = None) -> Any:
        raise Sent(call.request, call.waits)


def owners() -> dict[str, Any]:
    client = Unconnected(ADDRESS, request_ids=False)
    return {"client": client, "pipeline": client.pipeline(), "transaction": client.transaction()}


def parameters() -> Iterator[tuple[str, str, str, Any]]:
    for owner, made in owners().items():
        for method, function in inspect.getmembers(type(made), inspect.isfunction):
            if not method.startswith("_"):
                yield from ((owner, method, name, hint) for name, hint in get_type_hints(function).items())


def parts_of(hint: Any) -> tuple[Any, ...]:
    return (hint.__value__,) if isinstance(hint, TypeAliasType) else get_args(hint)


def types_in(hint: Any) -> tuple[Any, ...]:
    return sum(map(types_in, parts_of(hint)), (hint,))


def choices_of(hint: Any) -> tuple[Any, ...]:
    return tuple(choice for one in types_in(hint) if get_origin(one) is Literal for choice in get_args(one))


def outcome(owner: str, method: str, **given: Any) -> str:
    """Call a method with some more arguments if it needs them; return a text of what it would send or has stored."""
    function = getattr(owners()[owner], method)
    for name, parameter in inspect.signature(function).parameters.items():
        is_needed = parameter.default is parameter.empty and parameter.kind is not parameter.VAR_POSITIONAL
        if is_needed or (name == "ttl" and "expir" in method):
            given.setdefault(name, REQUIRED.get(name, "k"))
    try:
        result = function(*(["GET"] if method == "execute" else []), **given)
        if inspect.isgenerator(result):
            next(result)
        if isinstance(result, (Lease, Lock)):
            with result:
                pass
    except Sent as sent:
        return str(sent.args)
    return str([one.command for one in getattr(result, "queued", ())])


@pytest.mark.parametrize(
    ("owner", "method", "name", "hint"), [one for one in parameters() if one[2] in ("ttl", "wait", "timeout")]
)
def test_client_treats_timedelta_like_the_same_number_of_seconds(owner: str, method: str, name: str, hint: Any) -> None:
    assert timedelta in types_in(hint)
    if (method, name) == ("lock", "wait"):
        assert Client(ADDRESS).lock("l", wait=timedelta(minutes=2))._wait == 120
        return
    sent = outcome(owner, method, **{name: timedelta(minutes=2)})
    assert "120" in sent
    assert sent == outcome(owner, method, **{name: 120.0})
    with pytest.raises(TypeError, match="expected a number of seconds or a timedelta"):
        outcome(owner, method, **{name: "2m"})


def test_client_accepts_timedelta_in_settings_and_as_timeout_of_waiting_for_lock_loss() -> None:
    assert Settings(*[timedelta(milliseconds=1500)] * 4) == Settings(1.5, 1.5, 1.5, 1.5)
    assert not Client(ADDRESS).lock("l").wait_lost(timedelta())


def test_timedelta_is_rounded_up_to_whole_milliseconds() -> None:
    assert [milliseconds(timedelta(microseconds=count)) for count in (1, 2_007_000, 2_007_001)] == [1, 2007, 2008]


@pytest.mark.parametrize(
    ("owner", "method", "name", "hint"), [one for one in parameters() if one[2] != "return" and choices_of(one[3])]
)
def test_client_rejects_invalid_option_and_lists_valid_values(owner: str, method: str, name: str, hint: Any) -> None:
    with pytest.raises(ValueError, match=r"invalid \w+ 'x': expected one of") as refused:
        outcome(owner, method, **{name: "x"})
    named = str(refused.value).partition("one of ")[2].removeprefix("None, ").split(", ")
    assert sorted(named) == sorted(map(repr, choices_of(hint)))


@pytest.mark.parametrize("address", ["", "redis://host:6379", "host:0", "host:port", "::1"])
def test_invalid_address_is_rejected(address: str) -> None:
    with pytest.raises(ValueError, match=f"invalid address '{address}': expected host:port"):
        Client(address)
