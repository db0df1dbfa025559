"""The ways in which a job sends its commands.

Guarantees: each returns once every command is answered, and raises RuntimeError if a reply is an error. Each gives up
on a server that is silent for a minute.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import IO, Any

import grpc
import hiredis

from bench.apps.deployments import PEERS
from bench.lib.resp_client import TIMEOUT_SECONDS, encode
from bench.waits.servers import Server
from redan.kv.v1 import kv_pb2, kv_pb2_grpc

Word = bytes | str | float


def command(*words: Word) -> bytes:
    """Return a command as RESP."""
    return encode(*[word if isinstance(word, bytes) else str(word).encode() for word in words])


def pipeline(server: Server, commands: Sequence[bytes]) -> list[Any]:
    """Send commands on a new connection without waiting for replies, and return the replies."""
    with server.client() as client, ThreadPoolExecutor(1) as pool:
        # In a thread, because a server may stop reading from a client that does not read.
        sent = pool.submit(client.socket.sendall, b"".join(commands))
        replies = [client.reply() for _ in commands]
        sent.result()
    require_no_error(replies)
    return replies


def require_no_error(replies: Sequence[Any]) -> None:
    """Raise RuntimeError if one of these replies is an error."""
    for reply in replies:
        if isinstance(reply, hiredis.ReplyError):
            raise RuntimeError(f"the server answered {reply}")


def redis_cli_pipe(server: Server, commands: IO[bytes], count: int) -> None:
    """Send a file of ``count`` commands with ``redis-cli --pipe``."""
    line = [str(PEERS["redis"].with_name("redis-cli")), "-h", "127.0.0.1", "-p", str(server.ports[0]), "--pipe"]
    line += ["--pipe-timeout", f"{TIMEOUT_SECONDS:.0f}"]
    done = subprocess.run(
        line, stdin=commands, capture_output=True, text=True, timeout=10 * TIMEOUT_SECONDS, check=False
    )
    if f"errors: 0, replies: {count}\n" not in done.stdout:
        raise RuntimeError(f"redis-cli reported {(done.stderr + done.stdout)[-200:]!r}")


@contextmanager
def grpc_connection(server: Server) -> Iterator[grpc.Channel]:
    """Yield a channel that is connected to the leader."""
    assert server.grpc_endpoint is not None
    # Without this option, the channels of a process would share one connection.
    with grpc.insecure_channel(server.grpc_endpoint, [("grpc.use_local_subchannel_pool", 1)]) as channel:
        grpc.channel_ready_future(channel).result(TIMEOUT_SECONDS)
        yield channel


def grpc_pipeline(channel: grpc.Channel, words: Sequence[bytes], count: int) -> None:
    """Send a command ``count`` times on one Pipeline stream, each in a request of its own, without waiting."""
    requests = [kv_pb2.PipelineRequest(commands=[kv_pb2.Command(args=words)])] * count
    try:
        responses = list(kv_pb2_grpc.KVServiceStub(channel).Pipeline(iter(requests), timeout=TIMEOUT_SECONDS))
    except grpc.RpcError as error:
        raise RuntimeError(f"the stream ended with {error.code().name}: {error.details()}") from error
    values = [value for response in responses for value in response.values]
    for value in values:
        if value.HasField("error"):
            raise RuntimeError(f"the server answered {value.error}")
    if len(values) != count:
        raise RuntimeError(f"{len(values)} of {count} commands were answered")
