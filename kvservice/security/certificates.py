"""Validates the TLS certificates that the settings name, for peers and for clients.

Guarantees: an unusable file is reported as an invalid setting, under the name by which the setting was given.
Leaves to the caller: files that are replaced while the node runs (replication/peer_channel, security/client_tls).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from kvservice.settings.config import Config
from kvservice.settings.sources import ConfigError, Loaded
from replication.http2.libraries import HAS_HTTP2, REMEDY
from replication.peer_pems import PeerTls, PemUnusable, check_pems

_OF_PEERS: Final[Mapping[str, str]] = {
    "certificate": "peer_tls_cert",
    "key": "peer_tls_key",
    "authority": "peer_tls_ca",
    "alternate_authority": "peer_tls_ca_alternate",
}
_OF_CLIENTS: Final[Mapping[str, str]] = {"certificate": "tls_cert", "key": "tls_key", "authority": "tls_ca"}


def peer_tls(config: Config) -> PeerTls | None:
    """Return the files for TLS between nodes, None without."""
    if config.peer_tls_cert is None or config.peer_tls_key is None or config.peer_tls_ca is None:
        return None
    files = config.peer_tls_cert, config.peer_tls_key, config.peer_tls_ca, config.peer_tls_ca_alternate
    return PeerTls(*files, is_optional=config.peer_tls_optional)


def check_certificates(loaded: Loaded) -> None:
    """Raise ConfigError if a certificate that was named cannot be used. Blocks on files."""
    config = loaded.config
    if config.peer_tls_optional and not HAS_HTTP2:
        text = (
            f"grpc.aio cannot serve TLS and plain text on one port; {REMEDY}, or stop "
            "all nodes to turn TLS between them on or off"
        )
        raise ConfigError([f"{loaded.places['peer_tls_optional']}: {text}"])
    for tls, settings in ((peer_tls(config), _OF_PEERS), (_client_tls(config), _OF_CLIENTS)):
        if tls is None:
            continue
        try:
            check_pems(tls)
        except PemUnusable as error:
            raise ConfigError([f"{loaded.places[settings[error.part]]}: {error}"]) from error


def _client_tls(config: Config) -> PeerTls | None:
    """Return the files for client TLS. Without a CA file, the certificate takes its place."""
    if config.tls_cert is None or config.tls_key is None:
        return None
    return PeerTls(config.tls_cert, config.tls_key, config.tls_ca or config.tls_cert)
