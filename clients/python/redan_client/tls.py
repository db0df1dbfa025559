"""TLS for the connections of a client: whom it trusts, and which certificate it shows.

Guarantees: a file that cannot be used is refused at once, with its name. The certificate of a node is always verified.
Leaves to the caller: making a new client when the files are replaced, because they are read once.
"""

from __future__ import annotations

import codecs
import ssl
from os import PathLike
from typing import Final, NoReturn

import grpc

File = str | PathLike[str]
PEM_BYTES_MAX: Final = 4 * 1024 * 1024
"""The authorities of a whole system take about 200 KiB."""


class Tls:
    """The TLS settings of a client."""

    def __init__(
        self,
        ca: File | None = None,
        *,
        cert: File | None = None,
        key: File | None = None,
        server_name: str | None = None,
    ) -> None:
        """Read PEM files. Raise OSError, or ValueError for a file with other content.

        ca is the file of trusted CA certificates; by default the system's are used. cert and key are the client
        certificate and its private key, for nodes that require one. server_name is the name that the certificates of
        all nodes must have; the default is the host of each address.
        """
        if (cert is None) != (key is None):
            raise ValueError("cert and key must be given together")
        ca = ssl.get_default_verify_paths().cafile if ca is None else ca
        self.ca, self.cert, self.key, self.server_name = ca, cert, key, server_name
        self.credentials = grpc.ssl_channel_credentials(
            root_certificates=_read_pem(ca, "certificate"),
            certificate_chain=_read_pem(cert, "certificate"),
            private_key=_read_pem(key, "private key"),
        )
        # gRPC would accept damaged files here, and then fail every call without naming them.
        self.ssl_context()

    def ssl_context(self) -> ssl.SSLContext:
        """Return an ssl.SSLContext with the same certificates."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        if self.ca is not None:
            try:
                context.load_verify_locations(self.ca)
            except ssl.SSLError as error:
                raise ValueError(f"{self.ca} holds a damaged certificate") from error
        if self.cert is not None:
            try:
                context.load_cert_chain(self.cert, self.key, password=self._refuse_passphrase)
            except ssl.SSLError as error:
                raise ValueError(
                    f"{self.cert} and {self.key} are not a certificate and its key ({error.reason or 'damaged'})"
                ) from error
        return context

    def _refuse_passphrase(self) -> NoReturn:
        raise ValueError(f"{self.key} is encrypted; gRPC needs a key without a passphrase")


def _read_pem(path: File | None, label: str) -> bytes | None:
    if path is None:
        return None
    if "-----BEGIN" in str(path):
        # The error of open would repeat the text, which may be a private key.
        raise ValueError(f"the {label} is given as PEM text; give the path of its file")
    with open(path, "rb") as file:
        pem = file.read(PEM_BYTES_MAX)
    if f"{label.upper()}-----".encode() not in pem:
        raise ValueError(f"{path} holds no {label} in PEM format")
    # gRPC finds no certificate after a byte-order mark.
    return pem.removeprefix(codecs.BOM_UTF8)
