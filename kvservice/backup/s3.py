"""The backup store for a bucket on S3 or an S3-compatible server, using obstore.

Guarantees: every file is a single PUT, so a killed run leaves no billable multipart upload. Errors contain only the
server's code and message, because the rest of its response may echo the signed request with a session token.
Leaves to the caller: creating the bucket.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import timedelta
from typing import Final

from obstore.exceptions import BaseError
from obstore.store import S3Store

from kvservice.backup.errors import StoreError
from kvservice.backup.s3_settings import settings_of

RETRIES_MAX: Final = 5
"""With obstore's backoff, a server that is down is reported within a few seconds."""
SILENCE: Final = timedelta(minutes=2)
"""The timeout of one request, enough for an 8 MiB file at 70 KB/s."""


class BucketStore:
    """A Store below a prefix of a bucket."""

    def __init__(self, target: str, environment: Mapping[str, str]) -> None:
        bucket, prefix, config, client_options = settings_of(target, environment)
        self.target = f"s3://{bucket}/{prefix}".rstrip("/")
        with self._mapping_errors():
            self._store = S3Store(
                bucket,
                prefix=prefix or None,
                config=config,
                client_options=client_options | {"timeout": SILENCE},
                retry_config={"max_retries": RETRIES_MAX},
            )

    async def is_empty(self) -> bool:
        """Return whether the prefix is empty, apart from the empty objects that web consoles create for folders."""
        with self._mapping_errors():
            async for files in self._store.list():
                if any(file["size"] for file in files):
                    return False
        return True

    async def sizes(self, folder: str) -> dict[str, int]:
        """Return the size of every file below a folder, by full name."""
        with self._mapping_errors():
            return {file["path"]: file["size"] async for files in self._store.list(folder) for file in files}

    async def get(self, name: str) -> bytes | None:
        """Return the content of a file; None if there is no such file."""
        with self._mapping_errors():
            try:
                found = await self._store.get_async(name)
            except FileNotFoundError:
                return None
            return bytes(await found.bytes_async())

    async def put(self, name: str, content: bytes) -> None:
        """Create or replace a file."""
        with self._mapping_errors():
            await self._store.put_async(name, content, use_multipart=False)

    async def delete(self, names: Sequence[str]) -> None:
        """Remove those of the files that exist."""
        with self._mapping_errors():
            await self._store.delete_async(names)

    @contextmanager
    def _mapping_errors(self) -> Iterator[None]:
        try:
            yield
        except (BaseError, OSError, ValueError) as error:
            raise StoreError(f"{self.target}: {_cause_of(str(error))}") from None


def _cause_of(text: str) -> str:
    """Reduce an obstore error, which is a summary followed by a dump of its causes, to one line."""
    summary, _, causes = text.partition("Debug source:")
    if said := re.findall(r"<(?:Code|Message)>([^<]*)<", summary):
        return ": ".join(said[:2])
    # Strip query strings, which may contain a web identity token.
    line = re.sub(r"\?\S*", "", re.split("[\n<]", summary)[0]).removeprefix("Generic S3 error: ")
    if "InvalidCertificate" in causes:
        return f"{line}: the server's certificate is not accepted; AWS_CA_BUNDLE names the authorities to trust"
    return ": ".join([line, *re.findall(r'(?:message|error): "([^"]*)"', causes)[-1:]])
