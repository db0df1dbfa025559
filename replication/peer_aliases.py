"""Finds a peer whose IP address has changed while DNS caches still hold the old one, or the absence of one.

Such a peer needs an alias: a second name that always leads to it, like that of a Kubernetes Service which selects one
pod. The alias is tried first, and the peer's own name if the alias fails or does not connect within a head start.

Guarantees: an alias only decides where the connection goes. The certificate is verified for the peer's own name, and no
alias enters the configuration. Only names in this node's own domain have aliases, so a copy of the cluster in another
domain that asks for its originals (kvservice/cluster/copies) does not reach itself. An address that drops packets holds
up no other: the alias is dialed again after each head start, because its target may have changed meanwhile.
Leaves to the caller: connecting, and checking who answers (the greeting).

The source address of a peer's calls is not used instead. It is of no help when all nodes move at once, and it would let
a stale copy that advertises the name of a stopped member receive that member's messages, and vote.
"""

from __future__ import annotations

import asyncio
from typing import NamedTuple

from replication.http2.connecting import HEAD_START_SECONDS, accepting_address, host_and_port


class Aliases(NamedTuple):
    """The alias of ``HOST.own_domain`` is ``HOST.alias_domain``, with the same port."""

    own_domain: str
    alias_domain: str

    async def find(self, address: str, timeout_seconds: float) -> str:
        """Return the ``ip:port`` at which ``host:port`` accepts connections; "" if it has no alias. Raise OSError."""
        host, port = host_and_port(address)
        label, _, domain = host.partition(".")
        if domain != self.own_domain:
            return ""
        try:
            async with asyncio.timeout(timeout_seconds):
                return await _first_to_accept(f"{label}.{self.alias_domain}", host, port)
        except TimeoutError:
            raise TimeoutError(f"failed to connect to {address} or its alias: no answer") from None
        except OSError as error:
            raise OSError(f"failed to connect to {address} or its alias: {error.strerror or error}") from error


async def _first_to_accept(alias: str, host: str, port: int) -> str:
    """Race the two names. If all attempts fail, raise the OSError of ``host``."""
    attempts = [asyncio.create_task(accepting_address(alias, port))]
    by_host = None
    try:
        while running := [attempt for attempt in attempts if not attempt.done()]:
            ended, _ = await asyncio.wait(running, timeout=HEAD_START_SECONDS, return_when=asyncio.FIRST_COMPLETED)
            for attempt in attempts:
                if attempt.done() and not attempt.exception():
                    return attempt.result()
            if by_host is None:
                by_host = asyncio.create_task(accepting_address(host, port))
                attempts.append(by_host)
            elif not ended:
                attempts.append(asyncio.create_task(accepting_address(alias, port)))
        assert by_host is not None
        return by_host.result()
    finally:
        for attempt in attempts:
            if not attempt.cancel() and not attempt.cancelled():
                attempt.exception()  # or asyncio logs it as never retrieved
