"""Mutual challenge-response authentication of nodes with the cluster secret, which itself is never sent.

For every call between nodes: the caller sends a nonce and requests one (Challenge) → its call carries the server's
nonce and an HMAC of both under the secret → the server checks it before processing anything else, and sends its own
HMAC ahead of the response → the caller checks that HMAC.

While the secret is being changed, a node has an alternate one too. Its calls carry an HMAC under each, and the server
answers under a secret that both have. While the secret is being introduced or removed, it is optional: a
caller without one is served, and a server without one is called.

Guarantees: an unauthenticated request is refused before it is parsed. A nonce is valid once, for a minute. The two
HMACs have different labels, so neither side can reflect the other's. They are compared in constant time. The secret
appears in no log, error, message or repr.
Leaves to the caller: logging refused callers. An attacker on the network can still read and change the traffic that
follows; TLS prevents that. Anyone who reaches the port can request nonces without the secret; at the limit, the host
that has the most loses one.
Reference: RFC 2104 (HMAC), with SHA-256 and a 256-bit nonce from each side.
"""

from __future__ import annotations

import hmac
import re
import secrets
from collections.abc import Iterable
from time import monotonic
from typing import Any, Final, NamedTuple

import grpc
from google.protobuf.message import DecodeError

from redan.raft.v1 import raft_pb2
from replication.unauthenticated import of_busiest_host

CHALLENGE: Final = "/redan.raft.v1.RaftService/Challenge"
NAME_KEY: Final = "redan-node"
NONCE_KEY: Final = "redan-nonce-bin"
PROOF_KEY: Final = "redan-proof-bin"
ALTERNATE_PROOF_KEY: Final = "redan-alternate-proof-bin"
OPTIONAL: Final = ("redan-secret", "optional")
"""Metadata of a Challenge whose caller goes on without a secret if the server has none."""
NONCE_BYTES: Final = 32
ISSUED_MAX: Final = 1024
"""Outstanding nonces: 64 members with four calls each, times four."""
ISSUED_SECONDS: Final = 60.0
UNNAMED: Final = "(unnamed)"
DIALS: Final = b"redan: the node that dials"
ANSWERS: Final = b"redan: the node that answers"
NO_MATCH: Final = "cluster secret does not match"

_NAME: Final = re.compile(r"[A-Za-z0-9._-]{1,63}")


class Unproven(Exception):  # noqa: N818 -- it says what happened
    """The caller has not proved that it knows the secret. The text is meant for the operator."""


class SecretUnknown(OSError):  # noqa: N818 -- it says what happened
    """The node that was dialed has not shown that it knows the secret."""


class Proof(NamedTuple):
    """The metadata that authenticates one call, and the proofs of which one is expected in return."""

    metadata: tuple[tuple[str, str | bytes], ...]
    expected: tuple[bytes, ...] = ()

    async def check(self, call: Any) -> None:
        """Check the server's proof, once its response has begun. Raise SecretUnknown."""
        if self.expected:
            given = _value_of(await call.initial_metadata() or (), PROOF_KEY)
            if not isinstance(given, bytes) or not any(hmac.compare_digest(given, one) for one in self.expected):
                raise SecretUnknown("the node that answers does not know the cluster secret")


class _Issued(NamedTuple):
    """A nonce that was issued and not used yet."""

    name: str
    nonce: bytes
    """The caller's nonce."""
    until_s: float
    host: str


class ClusterSecret:
    """The secret of one node, for both sides of its calls."""

    __slots__ = ("_is_optional", "_issued", "_keys")

    def __init__(self, secret: str, alternate: str = "", *, is_optional: bool = False) -> None:
        assert secret
        self._keys = [text.encode("utf-8", "surrogateescape") for text in (secret, alternate) if text]
        self._is_optional = is_optional
        self._issued: dict[bytes, _Issued] = {}
        """By this node's nonce, oldest first."""

    def _proofs(self, label: bytes, name: str, dialing: bytes, answering: bytes) -> tuple[bytes, ...]:
        """Return the HMAC under each secret."""
        message = b"\0".join((label, name.encode(), dialing + answering))
        return tuple(hmac.digest(key, message, "sha256") for key in self._keys)

    # -- the side that dials -------------------------------------------------------------------------------------------

    async def prove(self, channel: grpc.aio.Channel, name: str, timeout_seconds: float) -> Proof:
        """Run the challenge and return the proof for the next call on a channel; ``name`` is this node's.

        Raise AioRpcError, or SecretUnknown for a malformed response.
        """
        mine = secrets.token_bytes(NONCE_BYTES)
        ask: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(CHALLENGE)
        request = raft_pb2.ChallengeRequest(name=name, nonce=mine)
        try:
            answer = await ask(
                request.SerializeToString(), timeout=timeout_seconds, metadata=(OPTIONAL,) if self._is_optional else ()
            )
        except grpc.aio.AioRpcError as error:
            if self._is_optional and error.code() is grpc.StatusCode.UNAUTHENTICATED:
                return unproven(name)
            raise
        try:
            theirs = raft_pb2.ChallengeResponse.FromString(answer).nonce
        except DecodeError:
            raise SecretUnknown("the answer is not a redan.raft.v1.ChallengeResponse") from None
        if len(theirs) != NONCE_BYTES:
            raise SecretUnknown(f"the nonce of the responding node has {len(theirs)} bytes, not {NONCE_BYTES}")
        proofs = zip((PROOF_KEY, ALTERNATE_PROOF_KEY), self._proofs(DIALS, name, mine, theirs), strict=False)
        return Proof(((NAME_KEY, name), (NONCE_KEY, theirs), *proofs), self._proofs(ANSWERS, name, mine, theirs))

    # -- the side that answers -----------------------------------------------------------------------------------------

    def challenge(self, name: str, nonce: bytes, host: str = "") -> bytes:
        """Issue a nonce for a caller's next call, in exchange for the caller's own. Raise Unproven."""
        if not _NAME.fullmatch(name):
            raise Unproven("it sent an invalid node name")
        if len(nonce) != NONCE_BYTES:
            raise Unproven(f"its nonce has {len(nonce)} bytes, and {NONCE_BYTES} are required")
        now_s = monotonic()
        issued = self._issued
        while issued and next(iter(issued.values())).until_s < now_s:
            del issued[next(iter(issued))]
        if len(issued) >= ISSUED_MAX:
            del issued[of_busiest_host(issued, lambda one: issued[one].host)]
        mine = secrets.token_bytes(NONCE_BYTES)
        issued[mine] = _Issued(name, nonce, now_s + ISSUED_SECONDS, host)
        return mine

    def accept(self, metadata: Iterable[tuple[str, str | bytes]]) -> bytes | None:
        """Check the caller's proof, and return this node's; None for a caller that needs none. Raise Unproven."""
        given = tuple(metadata)
        mine, proof = _value_of(given, NONCE_KEY), _value_of(given, PROOF_KEY)
        if not isinstance(mine, bytes) or not isinstance(proof, bytes):
            if self._is_optional:
                return None
            raise Unproven("it has no cluster secret, and this node has one")
        issued = self._issued.pop(mine, None)
        if issued is None or issued.until_s < monotonic():
            raise Unproven("its proof of the cluster secret is late or repeated")
        offered = [one for one in (proof, _value_of(given, ALTERNATE_PROOF_KEY)) if isinstance(one, bytes)]
        signed = issued.name, issued.nonce, mine
        for expected, own in zip(self._proofs(DIALS, *signed), self._proofs(ANSWERS, *signed), strict=True):
            if any(hmac.compare_digest(one, expected) for one in offered):
                return own
        raise Unproven(NO_MATCH)


def unproven(name: str) -> Proof:
    """Return the call metadata of a node that has no secret."""
    return Proof(((NAME_KEY, name),) if name else ())


def is_optional_for(metadata: Iterable[tuple[str, str | bytes]]) -> bool:
    """Return whether the caller of Challenge can do without a secret."""
    return _value_of(metadata, OPTIONAL[0]) == OPTIONAL[1]


def named_by(metadata: Iterable[tuple[str, str | bytes]]) -> str:
    """Return the name that a caller claims. It is not authenticated."""
    name = _value_of(metadata, NAME_KEY)
    return printable_name(name) if isinstance(name, str) else UNNAMED


def printable_name(name: str) -> str:
    """Return a caller's name if it is a valid node name, else a placeholder."""
    return name if _NAME.fullmatch(name) else UNNAMED


def _value_of(metadata: Iterable[tuple[str, str | bytes]], wanted: str) -> str | bytes | None:
    return next((value for key, value in metadata if key == wanted), None)
