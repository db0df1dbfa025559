"""Recorded replies of real servers to COMMAND INFO and COMMAND DOCS, so that tests need only Redis 7.0.

A command's reference server (oracle) is the first of these servers that implements it: Redis 7.0, 7.2, 8.8, Valkey 9.1.
For each server newer than Redis 7.0, tests/recorded/SERVER/commands.txt lists the commands that the server introduces
or extends with an option.

A line has three tab-separated fields: the name and the replies to COMMAND INFO and COMMAND DOCS, in RESP2 with a
space for each CRLF. Descriptive fields, such as the summary, are left out.

``python -m tests.harness.command_tables`` records them again.
"""

from __future__ import annotations

import re
from contextlib import ExitStack
from functools import cache
from typing import NamedTuple

from tests.harness.oracle import NEWER_SERVERS, RECORDED, REDIS_7_0, Oracle, Server
from tests.harness.resp2 import bulk_of, parts_of

PROSE = (b"summary", b"complexity", b"history", b"replaced_by", b"notes", b"subcommands")
FOREIGN_GROUPS = (b"module", b"array")
"""Command groups that Redan does not implement."""
MODULE_GROUPS = ("json", "search")
"""Redan's groups for the commands of modules, which these servers lack. See harness/module_answers."""
_TOKEN = re.compile(rb"\$5\r\ntoken\r\n\$\d+\r\n(.*?)\r\n")


class Description(NamedTuple):
    """One command as one server describes it, in raw RESP2."""

    server: Server
    info: bytes
    docs: bytes


def descriptions_of(name: str, oracle: Oracle) -> list[Description]:
    """Return a command's description from the first server that has it, then from those that add options to it."""
    found = [_asked(name, oracle), *(_recorded(server).get(name) for server in NEWER_SERVERS)]
    return [description for description in found if description]


def fields_of(reply: bytes) -> dict[bytes, bytes]:
    """Return the raw values of a RESP2 map by name."""
    parts = parts_of(reply)
    return {bulk_of(name): value for name, value in zip(parts[::2], parts[1::2], strict=True)}


def tokens_of(description: Description) -> set[bytes]:
    """Return the keywords in the syntax of a command."""
    return {token.upper() for token in _TOKEN.findall(description.docs)}


def _asked(name: str, oracle: Oracle) -> Description | None:
    info, docs = oracle.send([[b"COMMAND", b"INFO", name.encode()], [b"COMMAND", b"DOCS", name.encode()]])
    return Description(oracle.server, parts_of(info)[0], parts_of(docs)[1]) if parts_of(docs) else None


@cache
def _recorded(server: Server) -> dict[str, Description]:
    rows = [line.split(b"\t") for line in (RECORDED / server.name / "commands.txt").read_bytes().splitlines()]
    return {
        name.decode(): Description(server, *(reply.replace(b" ", b"\r\n") + b"\r\n" for reply in replies))
        for name, *replies in rows
    }


def _without_prose(reply: bytes) -> bytes:
    if not reply.startswith(b"*"):
        return reply
    parts = parts_of(reply)
    dropped = {at for at in range(0, len(parts), 2) if parts[at].startswith(b"$") and bulk_of(parts[at]) in PROSE}
    kept = [_without_prose(part) for at, part in enumerate(parts) if not {at, at - 1} & dropped]
    return b"*%d\r\n" % len(kept) + b"".join(kept)


def _line_of(name: str, description: Description) -> bytes:
    # Empty the tenth field of COMMAND INFO, the list of subcommands, because each subcommand has its own line.
    info = b"".join([b"*10\r\n", *parts_of(description.info)[:9], b"*0\r\n"])
    replies = [_without_prose(reply).replace(b"\r\n", b" ")[:-1] for reply in (info, description.docs)]
    return b"\t".join([name.encode(), *replies]) + b"\n"


def recordings() -> dict[Server, bytes]:
    """Query the real servers; return the contents of commands.txt for each newer server."""
    known: dict[str, set[bytes]] = {}
    files = {}
    with ExitStack() as stack:
        for server in (REDIS_7_0, *NEWER_SERVERS):
            oracle, lines = stack.enter_context(Oracle(server=server)), []
            for name in sorted(bulk_of(part).decode() for part in parts_of(oracle.send([[b"COMMAND", b"LIST"]])[0])):
                description = _asked(name, oracle)
                if bulk_of(fields_of(description.docs)[b"group"]) in FOREIGN_GROUPS:
                    continue
                if name not in known or tokens_of(description) - known[name]:
                    known[name] = known.get(name, set()) | tokens_of(description)
                    lines.append(_line_of(name, description))
            files[server] = b"".join(lines)
    return {server: files[server] for server in NEWER_SERVERS}


def main() -> None:
    for server, contents in recordings().items():
        (RECORDED / server.name).mkdir(parents=True, exist_ok=True)
        (RECORDED / server.name / "commands.txt").write_bytes(contents)


if __name__ == "__main__":
    main()
