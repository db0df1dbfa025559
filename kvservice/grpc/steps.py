# cython: annotation_typing=False, nonecheck=True
"""How a call of KVService is declared: as a generator that turns its request into commands, and replies into fields.

    def length(self, request: kv_pb2.ListLengthRequest, caller: Caller) -> Steps[Fields]:
        reply = yield caller.read(request, [b"LLEN", request.key])
        return {"length": integer_of(reply)}

The same declaration runs in batches on the compiled server (grpc/fast_path), and in a task otherwise (grpc/backend).
Whoever runs it adds the header, and encodes the fields (grpc/responses). A step that is more than one command is a
coroutine function. It gets a session of the call's own, and so moves the call to a task.

Guarantees: nothing happens before the first step, so a call may be begun again until then.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol, TypeAlias

from kvservice.dispatch.status import Timers
from kvservice.grpc.call_batches import Client, Submission
from kvservice.grpc.commands import check_database, known
from kvservice.grpc.request_ids import Retriable, age_ms_of, once, owner_prefix
from kvservice.grpc.session import IS_STALE, Steps, retry_of
from kvservice.protocol.table import Args
from kvservice.state_machine.machine import Machine
from redan.kv.v1 import kv_pb2

Fields: TypeAlias = dict[str, Any]
"""The fields of a response apart from its header, in the form that grpc/responses takes."""
Declaration: TypeAlias = Callable[[Any, "Caller"], Steps[Fields]]


class Identified(Retriable, Protocol):
    """A request that may carry a request id."""

    @property
    def request_id(self) -> str:
        """The id that deduplicates retries of the write; empty if there is none."""


class Write(Identified, Protocol):
    """A request that writes to a database."""

    @property
    def database(self) -> int:
        """The number of the database."""


class Read(Protocol):
    """A request that reads."""

    @property
    def database(self) -> int:
        """The number of the database."""

    @property
    def read_mode(self) -> kv_pb2.ReadMode:
        """How fresh the answer must be."""


class Caller(Submission):
    """What a declaration knows of its call. Its commands run in the database and read mode that were chosen last."""

    def __init__(
        self, machine: Machine, timers: Timers, client: Client, is_restricted: bool, due_s: float, ends_s: float
    ) -> None:
        Submission.__init__(self, client, due_s, ends_s)
        self._machine = machine
        self._timers = timers
        self.is_restricted = is_restricted
        """Whether ACL rules limit the user."""
        self.index = 0
        """The log index for the header: that of the last reply, unless the declaration sets an earlier one."""

    def choose(self, database: int, read_mode: kv_pb2.ReadMode = kv_pb2.READ_MODE_UNSPECIFIED) -> None:
        """Set the database and the read mode. Raise InvalidField."""
        self.database = check_database(database, self._machine) if database else 0
        self.is_stale = known(IS_STALE, read_mode, "read_mode") if read_mode else None

    def read(self, request: Read, args: Args) -> Args:
        """Return a read, for the request's database and read mode. Raise InvalidField."""
        self.choose(request.database, request.read_mode)
        return args

    def once(self, request: Write, args: Args) -> Args:
        """Return a write, for the request's database and with its id. Raise InvalidField, RequestIdExpired."""
        args = self.wrapped(request, args)
        self.choose(request.database)
        return args

    def wrapped(self, request: Identified, args: Args) -> Args:
        """Return a write with the request's id and age. Raise InvalidField, RequestIdExpired."""
        age_ms = age_ms_of(request) if request.HasField("request_age") else 0
        request_id = request.request_id
        if not request_id:
            return args
        retry = retry_of(age_ms, self.due_s, self._timers) if age_ms else None
        return once(self._machine.table, args, request_id, "request_id", owner_prefix(self.client.user), retry)
