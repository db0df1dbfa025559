"""Runs real, unchanged servers in lockstep, so that their batches and messages are the same in every run.

With lockstep.c preloaded, one thread of one server runs at a time, in a fixed order, and a disk finishes only when all
event loops are idle. All clients send before any server runs. The clocks stand still unless a reply needs a timer, or
the caller lets time pass.
"""

from __future__ import annotations

import mmap
import os
import socket
import struct
import subprocess
import sysconfig
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from enum import StrEnum
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

import hiredis

from bench.lib.interpreter import optimised_redan
from bench.lib.report import REDIS_SERVER, SCRATCH
from bench.lib.resp_client import encode
from bench.lib.servers import free_port
from compiled_modules import C_STANDARD

HERE: Final = Path(__file__).resolve().parent
NS_PER_MS: Final = 1_000_000
START_NS: Final = 10**17
"""Ahead of the real monotonic clock, because the kernel compares the deadlines of Python's locks with that one."""
WALL_MS: Final = 1_800_000_000_000
"""What lockstep.c adds for the wall clock."""
TIMEOUT_S: Final = 600
TURNS_MAX: Final = 100_000
REPORT: Final = struct.Struct("5q")

Command = Sequence[object]


class Order(StrEnum):
    """What lockstep.c does for the meter. All but GO and PYTHON are for callgrind."""

    GO = "g"
    PYTHON = "p"
    INSTRUMENT = "i"
    ZERO = "z"
    COUNT = "c"
    STOP_COUNTING = "u"
    DUMP = "d"


class Actor:
    """A thread of a server that waits for its turn: an event loop, or the writer of the log."""

    pid: int
    is_loop: bool
    due_ns: int
    """When its next timer expires."""
    wakes: int
    own_syscalls: int
    """The system calls that lockstep.c has made."""

    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection
        connection.settimeout(TIMEOUT_S)
        self._read_report()

    def order(self, order: Order, code: str = "") -> None:
        """Have the thread carry out an order, and wait until it has."""
        self._connection.send((order + code).encode())
        self._read_report()

    def take_turn(self) -> bool:
        """Let the thread run until it would sleep; return whether it had anything to do."""
        wakes = self.wakes
        self.order(Order.GO)
        return self.wakes != wakes

    def _read_report(self) -> None:
        if not (report := self._connection.recv(REPORT.size)):
            raise RuntimeError("a server has exited")
        self.pid, self.is_loop, self.due_ns, self.wakes, self.own_syscalls = REPORT.unpack(report)


class Servers:
    """The servers of one deployment. The leader is first in ``pids``, ``ports`` and ``loops``."""

    def __init__(self, stack: ExitStack, folder: Path, host: str, nodes: int) -> None:
        self.folder, self.host = folder, host
        self.ports = [free_port() for _ in range(nodes)]
        self.pids: list[int] = []
        self.actors: list[Actor] = []
        self.gap_ms = 0
        """The time that passes after each wave."""
        self._stack = stack
        (folder / "clock").write_bytes(bytes(8))
        self._clock = stack.enter_context(mmap.mmap(stack.enter_context((folder / "clock").open("r+b")).fileno(), 8))
        self._set_time(START_NS)
        self._listener = stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET))
        self._listener.setblocking(False)
        self._listener.bind(str(folder / "socket"))
        self._listener.listen()

    @property
    def loops(self) -> list[Actor]:
        """The event loop of each server."""
        return [actor for actor in self.actors if actor.is_loop]

    def wait_until_ready(self, processes: Sequence[subprocess.Popen[bytes]]) -> None:
        """Run the servers until all of them take writes, and put the leader first."""
        self.pids = [process.pid for process in processes]
        deadline_s = time.monotonic() + TIMEOUT_S
        while not self._are_ready():
            if time.monotonic() > deadline_s or any(process.poll() is not None for process in processes):
                raise RuntimeError("the servers did not start")
            time.sleep(0.02)
        self.sleep(2000)
        first = [b"raft_role:follower" in self.call(port, "INFO", "raft") for port in self.ports].index(False)
        for each in self.pids, self.ports:
            each.insert(0, each.pop(first))

    def sleep(self, ms: int) -> None:
        """Let time pass, from one timer to the next."""
        until_ns = self.now_ns + ms * NS_PER_MS
        while self.now_ns < until_ns:
            self._set_time(min(until_ns, *(actor.due_ns for actor in self.actors)))
            self._settle()

    def connect(self, port: int) -> socket.socket:
        """Return a new client."""
        client = socket.create_connection((self.host, port))
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return client

    def call(self, port: int, *command: object) -> Any:
        """Return the reply to one command."""
        with self.connect(port) as client:
            return self.wave([client], [command])[0]

    def wave(self, clients: Sequence[socket.socket], commands: Sequence[Command]) -> list[Any]:
        """Let the clients send equal shares of the commands, and return the replies. Raise the first error."""
        share = len(commands) // len(clients)
        for at, client in enumerate(clients):
            client.sendall(b"".join(map(_encoded, commands[at * share : (at + 1) * share])))
        self._settle()
        replies = [reply for client in clients for reply in self._receive(client, share)]
        self.sleep(self.gap_ms)
        return replies

    def _receive(self, client: socket.socket, count: int) -> Iterator[Any]:
        reader, deadline_s = hiredis.Reader(), time.monotonic() + TIMEOUT_S
        for _ in range(count):
            while (reply := reader.gets()) is False:
                if time.monotonic() > deadline_s:
                    raise RuntimeError("a reply is missing")
                try:
                    if not (received := client.recv(1 << 20, socket.MSG_DONTWAIT)):
                        raise ConnectionResetError
                    reader.feed(received)
                except BlockingIOError:
                    time.sleep(0.001)
                    self.sleep(1)
            if isinstance(reply, Exception):
                raise reply
            yield reply

    def _are_ready(self) -> bool:
        self._settle()
        if len(self.loops) < len(self.pids):
            return False
        self.sleep(20)
        try:
            for pid, port in zip(self.pids, self.ports, strict=True):
                if b"process_id:%d\r" % pid not in self.call(port, "INFO", "server"):
                    raise RuntimeError(f"another server has taken port {port}")
                self.call(port, "SET", "probe", "x")
        except OSError, hiredis.ReplyError:
            return False
        return True

    def _set_time(self, now_ns: int) -> None:
        self.now_ns = now_ns
        struct.pack_into("q", self._clock, 0, now_ns)

    def _settle(self) -> None:
        """Run the servers until they have nothing to do at this time."""
        with suppress(BlockingIOError):
            while True:
                self.actors.append(Actor(self._stack.enter_context(self._listener.accept()[0])))
        self.actors.sort(key=lambda actor: (not actor.is_loop, self.pids.index(actor.pid)))
        for _ in range(TURNS_MAX):
            if not any(actor.take_turn() for actor in self.actors):
                return
        raise RuntimeError("the servers do not come to rest")


@contextmanager
def started(
    checkout: Path | None, nodes: int, callgrind: Sequence[str], flags: Sequence[str] = ()
) -> Iterator[Servers]:
    """Run the nodes of a built checkout, or one Redis without one. ``callgrind`` is its command line, or empty."""
    SCRATCH.mkdir(parents=True, exist_ok=True)
    with ExitStack() as stack:
        folder = Path(stack.enter_context(TemporaryDirectory(dir=SCRATCH)))
        library, defines = folder / "lockstep.so", ["-DWITH_CALLGRIND"] if callgrind else []
        options = [C_STANDARD, "-O2", "-shared", "-fPIC", *defines]
        subprocess.run(["cc", *options, HERE / "lockstep.c", "-o", library], check=True)
        # Under valgrind a node binds its ports late. On an address of its own, nobody else takes them meanwhile.
        servers = Servers(stack, folder, f"127.0.0.{200 + os.getpid() % 50}", nodes)
        environment = os.environ | {"LOCKSTEP": str(folder), "LD_PRELOAD": str(library), "PYTHONHASHSEED": "0"}
        environment.pop("PYTHONPATH", None)
        log = stack.enter_context((folder / "log").open("wb"))
        processes = []
        for command in _redan_commands(checkout, servers) if checkout else [_redis_command(servers)]:
            process = subprocess.Popen(
                [*callgrind, *command, *flags], env=environment, cwd=folder, stdout=log, stderr=log
            )
            processes.append(stack.enter_context(process))
            stack.callback(process.kill)
        try:
            servers.wait_until_ready(processes)
            yield servers
        except Exception as error:
            error.add_note((folder / "log").read_text()[-3000:])
            raise


def _redis_command(servers: Servers) -> list[str]:
    options = f"--bind {servers.host} --port {servers.ports[0]} --appendonly yes --appendfsync always"
    return [REDIS_SERVER, *options.split(), "--save", ""]


def _redan_commands(checkout: Path, servers: Servers) -> Iterator[list[str]]:
    # Every checkout runs with this one's interpreter and packages, so that only its own code makes a difference.
    folders = checkout, checkout / "proto", checkout / "clients/python", sysconfig.get_path("purelib"), HERE
    start = f"import runpy, sys; sys.path += {[*map(str, folders)]}; runpy.run_module('kvservice', run_name='__main__')"
    peer_ports = [free_port() for _ in servers.ports]
    members = ",".join(f"n{number}={servers.host}:{port}" for number, port in enumerate(peer_ports))
    for number, port in enumerate(servers.ports):
        ports = {"resp": port, "peer": peer_ports[number], "grpc": free_port(), "admin": free_port()}
        yield [
            *(optimised_redan()[0], "-S", "-c", start, "serve"),
            *(f"--name=n{number}", f"--data-dir=n{number}", f"--initial-cluster={members}"),
            *(f"--{name}-addr={servers.host}:{each}" for name, each in ports.items()),
        ]


def _encoded(command: Command) -> bytes:
    return encode(*(word if isinstance(word, bytes) else str(word).encode() for word in command))
