"""TLS for client connections: the node's certificate, and client certificate verification.

Replaced files take effect for new connections within a second, on every port. Unusable files are reported once, and the
previous ones stay in use. TLS sessions from before the change cannot be resumed, so removing a CA locks out its
clients' new connections.

Guarantees: TLS 1.2 and 1.3 only.
Leaves to the caller: validating the files at startup (security/certificates), and listening.
"""

from __future__ import annotations

import re
import ssl
from base64 import b64decode
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from time import monotonic
from typing import TYPE_CHECKING, Final, Literal, NamedTuple, get_args

import grpc

from replication.peer_channel import reloading_credentials
from replication.peer_pems import PeerTls, read_pems

if TYPE_CHECKING:
    from kvservice.settings.config import Config

Port = Literal["resp", "grpc", "admin"]

LOOK_SECONDS: Final = 1.0
REQUIRED: Final = {"yes": ssl.CERT_REQUIRED, "optional": ssl.CERT_OPTIONAL, "no": ssl.CERT_NONE}

FULL_TIME: Final = 14
"""The number of digits in a certificate time with a four-digit year."""
_VALIDITY: Final = re.compile(
    rb"\x30.(?:\x17\x0d\d{12}Z|\x18\x0f\d{14}Z)(?:\x17\x0d|\x18\x0f)(\d{14}|\d{12})Z", re.DOTALL
)
"""Matches a certificate's notBefore and notAfter in DER."""
_CERTIFICATE: Final = re.compile(r"-----BEGIN (?:TRUSTED |X509 )?CERTIFICATE-----([^-]+)-----END ")


class Expiry(NamedTuple):
    """When the first certificate in a file expires, in seconds since the epoch, and the setting that names the file."""

    end_s: float
    setting: str


class ClientTls:
    """The certificates of one node for its clients."""

    def __init__(self, config: Config, on_taken: Callable[[str], object], on_refused: Callable[[str], object]) -> None:
        assert config.tls_cert is not None
        assert config.tls_key is not None
        self._cert, self._key, self._authority = config.tls_cert, config.tls_key, config.tls_ca
        self._auth = config.tls_auth_clients
        self.on_taken = on_taken
        """Called with the certificate's path once a replacement is in use."""
        self.on_refused = on_refused
        """Called with the reason why replaced files are unusable."""
        self._stamp = self._stamp_of_files()
        self._refused: list[tuple[int, int]] | None = None
        """The modification times and inodes of the files that were last rejected."""
        self.expiry = Expiry(0.0, "")
        """The earliest among the certificate, its chain and the CAs."""
        self._looked_s = monotonic()
        self._load()

    def context(self, port: Port) -> ssl.SSLContext:
        """Return the context for a connection that begins now."""
        self.check()
        return self._contexts[port]

    @property
    def requires_certificate(self) -> bool:
        """Whether callers have to show a certificate."""
        return self._auth == "yes"

    def credentials(self) -> grpc.ServerCredentials:
        """Return credentials for one address of a grpc.aio server, which cannot make client certificates optional."""
        # gRPC calls this from its own thread, so it only reads what the event loop has loaded.
        return reloading_credentials(lambda: self._pems, requires_certificate=self.requires_certificate)

    def _load(self) -> None:
        """Use the files as they are now. Raise OSError, and change nothing, if they cannot be used."""
        files = PeerTls(self._cert, self._key, self._authority or self._cert)
        pems = read_pems(files)
        contexts = {port: self._new_context(port) for port in get_args(Port)}
        if read_pems(files) != pems:
            raise OSError("the files changed while they were read")
        self.expiry = first_expiry({"tls_cert": pems[1], "tls_ca": pems[2]})
        self._contexts, self._pems = contexts, pems

    def take_files_of(self, other: ClientTls) -> None:
        """Use the files that another instance has loaded, and watch them instead of the present ones."""
        self._cert, self._key, self._authority = other._cert, other._key, other._authority
        self._stamp, self._refused, self.expiry = other._stamp, None, other.expiry
        self._contexts, self._pems = other._contexts, other._pems
        self.on_taken(str(self._cert))

    def _new_context(self, port: Port) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.options |= ssl.OP_NO_RENEGOTIATION
        # Many clients end their input without close_notify. A command that is cut short never runs anyway.
        context.options |= getattr(ssl, "OP_IGNORE_UNEXPECTED_EOF", 0)
        context.load_cert_chain(self._cert, self._key, password="")
        if self._authority is not None:
            context.load_verify_locations(self._authority)
        # Probes have no certificate, so the admin port requires it by route (http/admin).
        context.verify_mode = REQUIRED["optional" if port == "admin" and self.requires_certificate else self._auth]
        if port == "grpc":
            context.set_alpn_protocols(["h2"])
        return context

    def _stamp_of_files(self) -> list[tuple[int, int]]:
        files: list[Path] = [self._cert, self._key, *([self._authority] if self._authority is not None else [])]
        return [(found.st_mtime_ns, found.st_ino) for found in (path.stat() for path in files)]

    def check(self) -> None:
        """Reload the files if they have changed. Checks at most once a second."""
        now_s = monotonic()
        if now_s - self._looked_s < LOOK_SECONDS:
            return
        self._looked_s = now_s
        stamp: list[tuple[int, int]] = []
        try:
            stamp = self._stamp_of_files()
            if stamp not in (self._stamp, self._refused):
                self._load()
                self._stamp = stamp
                self.on_taken(str(self._cert))
        except (OSError, ValueError) as error:
            if stamp != self._refused:
                self._refused = stamp
                self.on_refused(str(error))


def first_expiry(files: dict[str, bytes]) -> Expiry:
    """Return the earliest expiry in PEM files, whose contents are given by setting. Raise ValueError."""
    found = [Expiry(end_of(content.decode(errors="replace")), setting) for setting, content in files.items()]
    return min(found, key=lambda expiry: expiry.end_s)


def end_of(certificates: str) -> float:
    """Return the earliest expiry of the certificates in a PEM file, in seconds since the epoch. Raise ValueError."""
    if not (encoded := _CERTIFICATE.findall(certificates)):
        raise ValueError("the file has no certificate")
    return min(_not_after(b64decode(each)) for each in encoded)


def _not_after(certificate: bytes) -> float:
    found = _VALIDITY.search(certificate)
    if found is None:
        raise ValueError("the certificate has no validity period")
    text = found[1].decode()
    # Years of two digits are those from 1950 to 2049.
    century = "" if len(text) == FULL_TIME else "20" if text < "50" else "19"
    return datetime.strptime(century + text, "%Y%m%d%H%M%S").replace(tzinfo=UTC).timestamp()
