"""`redan ctl lease` and `redan ctl lock` against a node in this process."""

from __future__ import annotations

import asyncio
import json
import re
import sys
from asyncio.subprocess import PIPE, Process
from signal import SIGINT, SIGTERM

import pytest

from kvservice.cli.program import run_command
from kvservice.state_machine.tables.leases import LeaseTable
from redan.kv.v1 import kv_pb2
from tests.harness.async_waiting import until
from tests.harness.process import ROOT
from tests.kvservice.grpc.local_node import LocalNode, serving

KEPT_ONCE = ("--once",)


class Terminal:
    """Runs commands of `redan ctl` against a node."""

    def __init__(self, node: LocalNode, capsys: pytest.CaptureFixture[str]) -> None:
        self._endpoint = ("--endpoint", str(node.api.address))
        self._capsys = capsys

    async def run(self, *arguments: str, code: int = 0) -> str:
        """Run a command that ends with a code; return what it printed."""
        ended = await asyncio.to_thread(run_command, ["ctl", *arguments, *self._endpoint])
        shown = self._capsys.readouterr()
        assert ended == code, shown.err
        return shown.err or shown.out

    async def begin(self, *options: str, command: tuple[str, ...] = ()) -> Process:
        """Start `redan ctl lock`."""
        return await self.spawn("lock", "l", *options, command=command)

    async def spawn(self, *arguments: str, command: tuple[str, ...] = ()) -> Process:
        """Start a command as a process of its own, which can be told to stop."""
        command = ("--", *command) if command else ()
        arguments = ("-m", "kvservice", "ctl", *arguments, *self._endpoint, *command)
        # A shell lets what it starts in the background ignore Ctrl-C, tests and all that they start among it.
        heeding = ("env", "--default-signal=INT", sys.executable)
        return await asyncio.create_subprocess_exec(*heeding, *arguments, stdout=PIPE, stderr=PIPE)


async def ended(process: Process) -> tuple[int | None, str, str]:
    """Return how a process has ended and what it said."""
    said, complaint = await process.communicate()
    return process.returncode, said.decode(), complaint.decode()


def holder(node: LocalNode) -> int:
    """Return the token by which the lock is held; 0 if it is not."""
    held = node.machine.tables.of(LeaseTable).locks.holder(b"l")
    return 0 if held is None else held.token


async def test_cli_can_grant_show_renew_and_revoke_a_lease(capsys: pytest.CaptureFixture[str]) -> None:
    async with serving() as (node, client):
        terminal = Terminal(node, capsys)
        number, *words = (await terminal.run("lease", "grant", "60")).split()
        assert words == ["lives", "for", "60", "s"]
        assert await terminal.run("put", "k", "v", "--lease", number) == "stored\n"
        await client.kv.Lock(kv_pb2.LockRequest(name=b"l", lease_id=int(number)))
        assert await terminal.run("lease", "keep-alive", number, "--once") == f"{number} lives 60 s\n"
        heading, *rows = (await terminal.run("lease", "get", number)).splitlines()
        assert heading.startswith(f"{number} lives for ")
        assert [row.split() for row in rows] == [["HOLDS", "DATABASE", "NAME"], ["key", "0", "k"], ["lock", "-", "l"]]
        shown = json.loads(await terminal.run("lease", "get", number, "-o", "json"))
        assert shown["keys"] == [{"database": 0, "key": "k", "key_encoding": "utf-8"}]
        assert shown["locks"] == [{"name": "l", "name_encoding": "utf-8"}]
        assert json.loads(await terminal.run("lease", "list", "-o", "json")) == [int(number)]
        assert await terminal.run("lease", "list") == f"LEASE\n{number}\n"
        assert await terminal.run("lease", "revoke", number) == "1 deleted\n"
        for command in ("get", "revoke", "keep-alive"):
            assert "there is no such lease" in await terminal.run("lease", command, number, code=1)


@pytest.mark.parametrize(
    "arguments",
    [
        ("lease", "grant", "0.5"),
        ("lease", "grant", "much"),
        ("lease", "get", "0"),
        ("lease", "get"),
        ("lock",),
        ("lock", "l", "--ttl", "0"),
        ("put", "k", "v", "--ttl", "5", "--lease", "7"),
    ],
)
def test_cli_lease_and_lock_commands_exit_with_code_2_on_invalid_arguments(
    arguments: tuple[str, ...], capsys: pytest.CaptureFixture[str]
) -> None:
    assert run_command(["ctl", *arguments]) == 2
    assert capsys.readouterr().err


@pytest.mark.slow
async def test_cli_lock_command_runs_program_while_holding_lock_and_returns_its_exit_code(
    capsys: pytest.CaptureFixture[str],
) -> None:
    async with serving() as (node, _):
        terminal = Terminal(node, capsys)
        process = await terminal.begin(command=("sh", "-c", "echo $REDAN_LOCK_TOKEN; exec sleep 600"))
        assert process.stdout is not None
        token = int(await process.stdout.readline())
        assert token == holder(node) > 0
        refused = await terminal.begin("--wait", "0", command=("true",))
        code, _, complaint = await ended(refused)
        assert (code, "another lease holds the lock" in complaint) == (1, True)
        process.send_signal(SIGTERM)
        assert (await ended(process))[0] == 128 + SIGTERM, "the command gets the signal, and ends by it"
        assert (await ended(await terminal.begin(command=("sh", "-c", "exit 7"))))[0] == 7
        assert holder(node) == 0


@pytest.mark.slow
async def test_cli_keeps_renewing_lease_until_interrupted_or_lease_is_revoked(
    capsys: pytest.CaptureFixture[str],
) -> None:
    async with serving() as (node, client):
        terminal = Terminal(node, capsys)
        number = (await terminal.run("lease", "grant", "9")).split()[0]
        for is_revoked in (False, True):
            process = await terminal.spawn("lease", "keep-alive", number)
            assert process.stdout is not None
            for _ in range(2):
                assert await process.stdout.readline() == f"{number} lives 9 s\n".encode()
            if is_revoked:
                await client.kv.LeaseRevoke(kv_pb2.LeaseRevokeRequest(lease_id=int(number)))
            else:
                process.send_signal(SIGINT)
                number = (await terminal.run("lease", "grant", "9")).split()[0]
            code, _, complaint = await ended(process)
            assert (code, "there is no such lease" in complaint) == (int(is_revoked), is_revoked)


async def test_cli_lock_command_reports_program_that_cannot_start_and_releases_lock(
    capsys: pytest.CaptureFixture[str],
) -> None:
    async with serving() as (node, _):
        code, _, complaint = await ended(await Terminal(node, capsys).begin(command=("/nowhere/at/all",)))
        assert (code, complaint) == (127, "redan: /nowhere/at/all cannot be started: No such file or directory\n")
        assert holder(node) == 0


@pytest.mark.slow
async def test_cli_lock_command_without_program_holds_lock_until_signal(capsys: pytest.CaptureFixture[str]) -> None:
    async with serving() as (node, _):
        terminal = Terminal(node, capsys)
        first = await terminal.begin()
        await until(lambda: holder(node) > 0)
        assert first.stdout is not None
        assert await first.stdout.readline() == b"l is held with token %d\n" % holder(node)
        second = await terminal.begin("-o", "json")
        await until(lambda: node.machine.tables.of(LeaseTable).locks.count_waiting(b"l") == 1)
        first.send_signal(SIGINT)
        assert (await ended(first))[0] == 0
        assert second.stdout is not None
        assert json.loads(await second.stdout.readline())["token"] == holder(node)
        second.send_signal(SIGTERM)
        assert (await ended(second))[0] == 0


async def test_cli_lock_command_stops_program_when_lock_is_lost(capsys: pytest.CaptureFixture[str]) -> None:
    async with serving() as (node, client):
        process = await Terminal(node, capsys).begin("--ttl", "6", command=("sleep", "600"))
        await until(lambda: holder(node) > 0)
        held = node.machine.tables.of(LeaseTable).locks.holder(b"l")
        assert held is not None
        await client.kv.LeaseRevoke(kv_pb2.LeaseRevokeRequest(lease_id=held.lease))
        code, _, complaint = await ended(process)
        assert (code, "it was revoked" in complaint) == (1, True)


async def test_examples_in_locks_documentation_print_documented_output(capsys: pytest.CaptureFixture[str]) -> None:
    text = (ROOT / "docs/guides/locks.md").read_text(encoding="utf-8")
    [program] = re.findall(r"```python\n(.*?)```", text, re.DOTALL)
    conversation = re.findall(r"^\$ redan ctl (.+)\n(.+)\n", text, re.MULTILINE)
    assert len(conversation) == 3
    async with serving() as (node, _):
        terminal = Terminal(node, capsys)
        number = shown_number = conversation[0][1].split()[0]
        for line, shown in conversation:
            said = await terminal.run(*line.replace(shown_number, number).split(), *KEPT_ONCE * ("keep-alive" in line))
            number = said.split()[0] if "grant" in line else number
            assert said == shown.replace(shown_number, number) + "\n"
        await asyncio.to_thread(exec, program.replace("127.0.0.1:7400", str(node.api.address)), {})
        assert capsys.readouterr().out == "True\n"
