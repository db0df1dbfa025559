"""Writes a key over gRPC and reads it over RESP, and the other way round. `helm test` runs this.

Guarantees: its keys are new ones that expire after a minute. Exit code 0 only if both values came back; else one line
    says which step failed. Each step takes at most DEADLINE_SECONDS.
Leaves to the caller: a service that leads to nodes which are ready. User and TLS come as for `redan ctl`, in REDANCTL_…
    variables.
"""

import argparse
import os
import secrets
import socket
import sys
from collections.abc import Callable
from pathlib import Path
from time import monotonic, sleep

import grpc

from redan.kv.v1 import kv_pb2
from redan_client import Tls
from redan_client.channels import credentials_of, open_channel

DEADLINE_SECONDS = 30.0
KEY_SECONDS = 60
POLL_SECONDS = 0.1
REPLY_BYTES_MAX = 4096


class RespCaller:
    """As much of RESP2 as a round trip needs."""

    def __init__(self, address: str, tls: Tls | None) -> None:
        host, _, port = address.rpartition(":")
        self._socket = socket.create_connection((host, int(port)), DEADLINE_SECONDS)
        if tls is not None:
            self._socket = tls.ssl_context().wrap_socket(self._socket, server_hostname=tls.server_name)
        self._replies = self._socket.makefile("rb")

    def call(self, *words: bytes) -> bytes:
        """Send a command, return its reply: a string, b"" for none. Raises ValueError for any other."""
        self._socket.sendall(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words))
        line = self._replies.readline(REPLY_BYTES_MAX).rstrip(b"\r\n")
        if line[:1] == b"+":
            return line[1:]
        if line == b"$-1":
            return b""
        if line[:1] == b"$":
            return self._replies.read(int(line[1:]) + 2)[:-2]
        raise ValueError(f"{words[0].decode()} answers {line.decode(errors='replace') or 'nothing'}")


def await_value(read: Callable[[], bytes], wanted: bytes, what: str) -> None:
    """Read until the written value appears, because a node with read_mode = stale may lag. Raises ValueError."""
    deadline = monotonic() + DEADLINE_SECONDS
    while (got := read()) != wanted:
        if monotonic() > deadline:
            raise ValueError(f"{what}: {got!r} is read where {wanted!r} was written")
        sleep(POLL_SECONDS)


def tls_of_environment() -> Tls | None:
    """Return the TLS settings, or None if TLS is off. Raises OSError, ValueError."""
    name, authority, cert, key = (os.environ.get(f"REDANCTL_{end}") for end in ("SERVER_NAME", "CACERT", "CERT", "KEY"))
    return Tls(authority, cert=cert, key=key, server_name=name) if name else None


def round_trip(resp_address: str, grpc_address: str, password: str) -> None:
    """Write with each protocol, and read with the other. Raises ValueError, OSError, grpc.RpcError."""
    stem = f"redan-test-{secrets.token_hex(8)}".encode()
    tls, user = tls_of_environment(), os.environ.get("REDANCTL_USER")
    caller = RespCaller(resp_address, tls)
    if password or user:
        caller.call(b"AUTH", (user or "default").encode(), password.encode())
    metadata = credentials_of(password, user)
    with open_channel(grpc, grpc_address, tls) as channel:
        read = channel.unary_unary(
            "/redan.kv.v1.KVService/Get",
            request_serializer=kv_pb2.GetRequest.SerializeToString,
            response_deserializer=kv_pb2.GetResponse.FromString,
        )
        write = channel.unary_unary(
            "/redan.kv.v1.KVService/Set",
            request_serializer=kv_pb2.SetRequest.SerializeToString,
            response_deserializer=kv_pb2.SetResponse.FromString,
        )
        caller.call(b"SET", stem + b"-resp", b"over RESP", b"EX", b"%d" % KEY_SECONDS)
        asked = kv_pb2.GetRequest(key=stem + b"-resp")
        await_value(
            lambda: bytes(read(asked, timeout=DEADLINE_SECONDS, metadata=metadata).value), b"over RESP", "over gRPC"
        )
        request = kv_pb2.SetRequest(key=stem + b"-grpc", value=b"over gRPC")
        request.ttl.seconds = KEY_SECONDS
        write(request, timeout=DEADLINE_SECONDS, metadata=metadata)
        await_value(lambda: caller.call(b"GET", stem + b"-grpc"), b"over gRPC", "over RESP")


def main() -> None:
    """Run the round trips, and print the result."""
    parser = argparse.ArgumentParser(description="Set and get a key over RESP and over gRPC.")
    parser.add_argument("--resp", required=True, metavar="HOST:PORT")
    parser.add_argument("--grpc", required=True, metavar="HOST:PORT")
    parser.add_argument("--password-file", type=Path)
    arguments = parser.parse_args()
    password = arguments.password_file.read_text(encoding="utf-8").rstrip("\r\n") if arguments.password_file else ""
    try:
        round_trip(arguments.resp, arguments.grpc, password)
    except grpc.RpcError as error:
        sys.exit(f"round trip: {arguments.grpc}: {error}")
    except (OSError, ValueError) as error:
        sys.exit(f"round trip: {arguments.resp}: {error}")
    print("round trip: set over RESP and read over gRPC, set over gRPC and read over RESP")


if __name__ == "__main__":
    main()
