"""How rows of the server plane are written, and how a container (CLIENT, CONFIG …) finds its subcommand.

Guarantees: a subcommand's row is named ``container|subcommand`` as in COMMAND INFO and INFO commandstats.
Leaves to the caller: nothing has to call ``leaf`` (protocol/table): running a container's row finds the subcommand by
    itself. Who counts or checks by subcommand calls ``leaf`` first and runs what it returns.
Reference: Redis `addExtendedReplyHelp`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Final, cast

from kvservice.errors import RequestError
from kvservice.protocol.reply import Pending, Reply, Status
from kvservice.protocol.table import NO_KEYS, Args, CommandSpec, Handler, KeySpec, Plane, flags, leaf
from replication.feature_level import OLDEST_LEVEL

IMPLIED_CATEGORIES = {"admin": "admin dangerous", "readonly": "read", "write": "write", "fast": "fast"}


def server_row(
    name: str,
    run: Callable[[Any, Args], Reply | Pending],
    arity: int,
    words: str,
    categories: str,
    since: str,
    summary: str,
    *,
    group: str = "server",
    complexity: str = "O(1)",
    keys: KeySpec = NO_KEYS,
    plane: Plane = Plane.SERVER,
    level: int = OLDEST_LEVEL,
) -> CommandSpec:
    """Return a row; ``words`` are its flags, ``categories`` the ACL categories that do not follow from them."""
    its_flags = flags(words)
    implied = " ".join(IMPLIED_CATEGORIES[word] for word in IMPLIED_CATEGORIES if word in its_flags)
    its_categories = flags(f"{categories} {implied} {'' if 'fast' in its_flags else 'slow'}")
    handler = cast(Handler, run)  # the table's handlers are the data plane's, which never wait
    return CommandSpec(
        name,
        handler,
        arity,
        its_flags,
        keys,
        group,
        since,
        summary,
        complexity,
        its_categories,
        plane=plane,
        level=level,
    )


REFUSED: Final = "Refused: "
"""How the summary of a command begins that is there only to say why it is not."""


def refused_row(
    name: str, arity: int, words: str, categories: str, since: str, why: str, *, group: str = "server"
) -> CommandSpec:
    """Return the row of a command that answers why it is not there, and what to use instead."""

    def refuse(_call: Any, _args: Args) -> Reply:
        raise RequestError(f"{name.replace('|', ' ').upper()} is not supported: {why}")

    return server_row(name, refuse, arity, words, categories, since, f"{REFUSED}{why}.", group=group)


def container(
    name: str,
    subcommands: Iterable[CommandSpec],
    since: str,
    summary: str,
    *,
    help_lines: str = "",
    help_categories: str = "",
    group: str = "server",
) -> CommandSpec:
    """Return the row of a container; ``help_lines`` makes its HELP subcommand."""
    specs = list(subcommands)
    if help_lines:
        specs.append(_help_row(name, help_lines, help_categories, group))
    by_name = {spec.name.partition("|")[2].upper().encode(): spec for spec in specs}
    assert len(by_name) == len(specs), f"two subcommands of {name} have one name"
    own = CommandSpec(
        name,
        _run_leaf,
        -2,
        group=group,
        since=since,
        summary=summary,
        complexity="O(N) where N depends on the subcommand",
        categories=frozenset({"slow"}),
        plane=Plane.SERVER,
        subcommands=by_name,
    )

    def run(call: Any, args: Args) -> Reply:
        return leaf(own, args).run(call, args)

    object.__setattr__(own, "run", run)
    return own


def _run_leaf(call: Any, args: Args) -> Reply:
    raise AssertionError("a container's function is set when its row is made")


def help_reply(name: str, lines: str) -> Reply:
    """Return HELP's reply; ``lines`` has one line for each line of the reply, subcommands unindented."""
    texts = [f"{name.upper()} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"]
    texts += lines.strip().splitlines()
    texts += ["HELP", "    Show this text."]
    return [Status(text.encode()) for text in texts]


def _help_row(name: str, lines: str, categories: str, group: str) -> CommandSpec:
    def run(_call: Any, _args: Args) -> Reply:
        return help_reply(name, lines)

    return server_row(
        f"{name}|help", run, 2, "loading stale", categories, "5.0.0", "Lists the subcommands.", group=group
    )
