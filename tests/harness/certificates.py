"""Certificates for tests of mutual TLS.

Guarantees: unless the caller says otherwise, a certificate is valid for two days, is issued for 127.0.0.1, and can be
used by both a server and a client.
It has only the extensions that `openssl req -x509` and `openssl x509 -req` add, as most users' certificates do.
"""

from __future__ import annotations

import ssl
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from replication.peer_pems import PeerTls

REDIS_TLS = {"ssl": True, "ssl_exclude_verify_flags": [ssl.VERIFY_X509_STRICT]}
"""Options for redis-py, which from Python 3.13 on would reject these CAs because they have no key usage."""


def authority(
    directory: Path, name: str, *, signer: Path | None = None, key=None, extension=None, days: int = 2
) -> Path:
    """Make a CA, or an intermediate one under ``signer``. Return the path of its certificate; its key is beside it.

    ``extension`` is added to the certificate, and replaces a default extension of the same type.
    """
    path = directory / f"{name}.pem"
    extensions = [x509.BasicConstraints(ca=True, path_length=None), *([extension] if extension else [])]
    _issue(path, name, signer, key, [*{type(each): each for each in extensions}.values()], days=days)
    return path


def certificate(directory: Path, name: str, signer: Path, *, host: str = "IP:127.0.0.1", days: int = 2) -> PeerTls:
    """Make a certificate for ``host``, such as "DNS:a.test,IP:::1". With negative ``days`` it has expired."""
    path = directory / f"{name}.crt"
    extensions = [x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH])]
    if host:
        extensions.append(x509.SubjectAlternativeName([_alternative_name(each) for each in host.split(",")]))
    _issue(path, name, signer, None, extensions, days)
    return PeerTls(path, path.with_suffix(".key"), signer)


def encrypted_key(path: Path, password: bytes) -> bytes:
    """Return the private key stored at ``path``, as PEM encrypted with ``password``."""
    return _pem_of(_key_in(path), serialization.BestAvailableEncryption(password))


def _issue(path: Path, name: str, signer: Path | None, key, extensions: list, days: int) -> None:
    key = key or ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    issuer = x509.load_pem_x509_certificate(signer.read_bytes()).subject if signer else subject
    issuer_key = _key_in(signer.with_suffix(".key")) if signer else key
    now = datetime.now(UTC)
    builder = x509.CertificateBuilder(
        issuer_name=issuer,
        subject_name=subject,
        public_key=key.public_key(),
        serial_number=x509.random_serial_number(),
        not_valid_before=now + timedelta(days=min(days, 0), minutes=-1),
        not_valid_after=now + timedelta(days=days),
    )
    identifiers = [
        x509.SubjectKeyIdentifier.from_public_key(key.public_key()),
        x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer_key.public_key()),
    ]
    for extension in extensions + identifiers:
        builder = builder.add_extension(extension, critical=isinstance(extension, x509.BasicConstraints))
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(builder.sign(issuer_key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM))
    path.with_suffix(".key").touch(0o600)
    path.with_suffix(".key").write_bytes(_pem_of(key, serialization.NoEncryption()))


def _alternative_name(text: str) -> x509.GeneralName:
    kind, _, value = text.strip().partition(":")
    if kind == "IP":
        return x509.IPAddress(ip_address(value))
    return {"DNS": x509.DNSName, "URI": x509.UniformResourceIdentifier, "email": x509.RFC822Name}[kind](value)


def _key_in(path: Path):
    return serialization.load_pem_private_key(path.read_bytes(), None)


def _pem_of(key, encryption: serialization.KeySerializationEncryption) -> bytes:
    return key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, encryption)
