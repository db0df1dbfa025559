"""Reads the variables that tell test programs how to connect: see clients/tests/soaks.py."""

from os import getenv

from redan_client import Client, Settings, Tls

USER, PASSWORD = getenv("REDAN_USER"), getenv("REDAN_PASSWORD")
CA, CERT, KEY = getenv("REDAN_CACERT"), getenv("REDAN_CERT"), getenv("REDAN_KEY")
SERVER_NAME = getenv("REDAN_SERVER_NAME")
TIMEOUT = float(getenv("REDAN_TIMEOUT", "100"))
ATTEMPT_TIMEOUT = float(getenv("REDAN_ATTEMPT_TIMEOUT", "2"))


def client_at(addresses: str) -> Client:
    """Return a client with these settings."""
    tls = Tls(CA, cert=CERT, key=KEY, server_name=SERVER_NAME) if CA else None
    settings = Settings(timeout=TIMEOUT, attempt_timeout=ATTEMPT_TIMEOUT)
    return Client(addresses, user=USER, password=PASSWORD, tls=tls, settings=settings)
