"""Certificates of every kind, and a caller for each port of a node."""

from __future__ import annotations

import http.client
import ssl
from contextlib import closing
from pathlib import Path

import grpc
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from redan.kv.v1 import kv_pb2, kv_pb2_grpc
from tests.harness.certificates import REDIS_TLS, authority, certificate
from tests.harness.process import TIMEOUT_S

PORTS = ("resp", "grpc", "admin")


class Files:
    """Two authorities, and what they have signed."""

    def __init__(self, folder: Path) -> None:
        self.ours, self.others = authority(folder, "ours"), authority(folder, "others")
        self.node = certificate(folder, "node", self.ours)
        self.right = certificate(folder, "right", self.ours, days=90)
        self.expired = certificate(folder, "expired", self.ours, days=-1)
        self.elsewhere = certificate(folder, "elsewhere", self.ours, host="DNS:elsewhere.test")
        self.stranger = certificate(folder, "stranger", self.others)
        # Its authority has the name of ours, and another key.
        self.wrong = certificate(folder, "wrong", authority(folder / "wrong", "ours"))


def tls_options(pems, auth):
    return [
        *("--tls-cert", str(pems.certificate), "--tls-key", str(pems.key), "--tls-ca", str(pems.authority)),
        *("--tls-auth-clients", auth),
        *(word for port in PORTS for word in (f"--{port}-tls-addr", "127.0.0.1:0")),
    ]


def context_of(trusted, shown=None):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(trusted)
    if shown is not None:
        context.load_cert_chain(shown.certificate, shown.key)
    return context


def redis_client(address, trusted=None, shown=None, **options):
    if trusted is not None:
        options |= {**REDIS_TLS, "ssl_ca_certs": str(trusted)}
    if shown is not None:
        options |= {"ssl_certfile": str(shown.certificate), "ssl_keyfile": str(shown.key)}
    return redis.Redis(*address, retry=Retry(NoBackoff(), 0), **{"socket_timeout": TIMEOUT_S, **options})


def channel_of(address, trusted=None, shown=None):
    target = "{}:{}".format(*address)
    options = [("grpc.use_local_subchannel_pool", 1), ("grpc.max_receive_message_length", -1)]
    if trusted is None:
        return grpc.insecure_channel(target, options)
    pems = () if shown is None else (shown.key.read_bytes(), shown.certificate.read_bytes())
    return grpc.secure_channel(target, grpc.ssl_channel_credentials(trusted.read_bytes(), *pems), options)


def fetch(address, path, trusted=None, shown=None):
    """Return the status and the text of a GET."""
    if trusted is None:
        connection = http.client.HTTPConnection(*address, timeout=TIMEOUT_S)
    else:
        connection = http.client.HTTPSConnection(*address, timeout=TIMEOUT_S, context=context_of(trusted, shown))
    with closing(connection):
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode()


def is_served(node, plane, trusted=None, shown=None):
    """Tell whether a new connection gets an answer about keys; it is plain if nobody is trusted."""
    address = node.addresses[plane]
    try:
        if plane.startswith("resp"):
            with redis_client(address, trusted, shown) as client:
                return client.set("k", "v")
        if plane.startswith("grpc"):
            with channel_of(address, trusted, shown) as channel:
                return kv_pb2_grpc.KVServiceStub(channel).Get(kv_pb2.GetRequest(key=b"k"), TIMEOUT_S).HasField("header")
        return fetch(address, "/v1/keys", trusted, shown)[0] == 200
    except redis.ConnectionError, grpc.RpcError, OSError, http.client.HTTPException:
        return False
