"""Reads and validates the PEM files for TLS between nodes.

Guarantees: the error for an unusable file names the file and the reason, even where OpenSSL or gRPC would not.
Leaves to the caller: reading them off the event loop, and again when they are replaced (replication/peer_channel).
"""

from __future__ import annotations

import codecs
import ssl
from pathlib import Path
from typing import NamedTuple


class PeerTls(NamedTuple):
    """Paths of PEM files: this node's certificate and key, and the authority that signed those of all nodes."""

    certificate: Path
    key: Path
    authority: Path
    alternate_authority: Path | None = None
    """Trusted too, while the authority is being changed."""
    is_optional: bool = False
    """Whether nodes without TLS are served and dialed too. Only the compiled transport can do that."""


class PemUnusable(OSError):  # noqa: N818 - it says what is the case
    """A file cannot be used; ``part`` is the field of PeerTls that names it."""

    def __init__(self, part: str, text: str) -> None:
        self.part = part
        super().__init__(text)


def read_pems(tls: PeerTls) -> tuple[bytes, bytes, bytes]:
    """Return key, certificate and the trusted authorities. Raise OSError."""
    paths = filter(None, (tls.key, tls.certificate, tls.authority, tls.alternate_authority))
    # gRPC's TLS finds nothing after a byte-order mark; OpenSSL does.
    key, certificate, *authorities = (path.read_bytes().removeprefix(codecs.BOM_UTF8) for path in paths)
    return key, certificate, b"\n".join(authorities)


def check_pems(tls: PeerTls) -> None:
    """Raise PemUnusable for the first file that cannot be used. Blocks on files."""
    paths = {part: path for part, path in tls._asdict().items() if isinstance(path, Path)}
    for part, path in paths.items():
        try:
            path.read_bytes()
        except OSError as error:
            raise PemUnusable(part, f"{path} cannot be read: {error.strerror}") from error
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    try:
        # Without a password, OpenSSL would prompt on the terminal for an encrypted key.
        context.load_cert_chain(tls.certificate, tls.key, password="")
    except ssl.SSLError as error:
        text = f"{tls.certificate} and {tls.key} are no certificate (PEM) with its key: {error}"
        raise PemUnusable("certificate", text) from error
    for part in filter(paths.__contains__, ("authority", "alternate_authority")):
        try:
            context.load_verify_locations(paths[part])
        except ssl.SSLError as error:
            raise PemUnusable(part, f"{paths[part]} holds no certificate (PEM) of a CA: {error}") from error
