"""The backup store for a bucket on S3 or an S3-compatible server, using obstore.

Only requests that all such servers know are used. Files are deleted one by one, because some lack the bulk delete. A
checksum header is sent only once the server has asked for one: Object Lock requires it, but some servers reject it.

Guarantees: every file is a single PUT, so a killed run leaves no billable multipart upload. Errors contain only the
server's code and message, because the rest of its response may echo the signed request with a session token.
Leaves to the caller: creating the bucket.
"""

from __future__ import annotations

import os
import re
from asyncio import gather, sleep
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from datetime import timedelta
from functools import partial
from typing import Final

from obstore.exceptions import BaseError
from obstore.store import S3Store

from kvservice.backup.errors import StoreError
from kvservice.backup.s3_settings import settings_of
from kvservice.settings.written_text import bare

RETRIES_MAX: Final = 5
"""With obstore's backoff, a server that is down is reported within a few seconds."""
SILENCE: Final = timedelta(minutes=2)
"""The timeout of one request, enough for an 8 MiB file at 70 KB/s."""
BUSY_PAUSES_SECONDS: Final = (1, 2, 4, 8, 15, 15, 15)
"""Further retries, for a minute in all, if the server responds but asks for fewer requests."""
TRANSIENT_PAUSES_SECONDS: Final = (0.1, 0.5, 2)
"""Further retries of an interrupted request, which obstore repeats only in some cases."""
DELETES_MAX: Final = 16
"""Concurrent DELETE requests."""
_BUSY: Final = re.compile(r"status code: (?:429|503)\b|<Code>SlowDown<")
_TRANSIENT: Final = re.compile(
    r"<Code>(?:RequestTimeout|IncompleteBody|OperationAborted)<"
    r"|kind: (?:ConnectionReset|ConnectionAborted|BrokenPipe|UnexpectedEof)|IncompleteMessage"
    r"|performing DELETE .*kind: Timeout",
    re.DOTALL,
)
_WANTS_CHECKSUM: Final = re.compile("Content-?MD5|x-amz-checksum", re.IGNORECASE)


class BucketStore:
    """A Store below a prefix of a bucket."""

    def __init__(self, target: str, environment: Mapping[str, str]) -> None:
        self._settings = settings_of(target, environment)
        self.target = f"s3://{self._settings.bucket}/{self._settings.prefix}".rstrip("/")
        _clean_environment()
        self._store = self._open()

    def _open(self, **config: str) -> S3Store:
        settings = self._settings
        try:
            return S3Store(
                settings.bucket,
                prefix=settings.prefix or None,
                config=settings.config | {"disable_bulk_delete": True} | config,
                client_options=settings.client_options | {"timeout": SILENCE},
                retry_config={"max_retries": RETRIES_MAX},
            )
        except (BaseError, OSError, ValueError) as error:
            raise self._error_of(error) from None

    async def is_empty(self) -> bool:
        """Return whether the prefix is empty, apart from the empty objects that web consoles create for folders."""

        async def request() -> bool:
            async for files in self._store.list():
                if any(file["size"] for file in files):
                    return False
            return True

        return await self._run(request)

    async def sizes(self, folder: str) -> dict[str, int]:
        """Return the size of every file below a folder, by full name."""

        async def request() -> dict[str, int]:
            return {file["path"]: file["size"] async for files in self._store.list(folder) for file in files}

        return await self._run(request)

    async def get(self, name: str) -> bytes | None:
        """Return the content of a file; None if there is no such file."""

        async def request() -> bytes | None:
            try:
                found = await self._store.get_async(name)
            except FileNotFoundError:
                return None
            return bytes(await found.bytes_async())

        return await self._run(request)

    async def put(self, name: str, content: bytes) -> None:
        """Create or replace a file."""

        async def request() -> None:
            try:
                await self._store.put_async(name, content, use_multipart=False)
            except BaseError as error:
                if not _WANTS_CHECKSUM.search(_cause_of(str(error))):
                    raise
                self._store = self._open(checksum_algorithm="SHA256")
                await self._store.put_async(name, content, use_multipart=False)

        await self._run(request)

    async def delete(self, names: Sequence[str]) -> None:
        """Remove those of the files that exist."""

        async def request(name: str) -> None:
            # Amazon reports success for a missing file, and some other servers 404.
            with suppress(FileNotFoundError):
                await self._store.delete_async(name)

        for at in range(0, len(names), DELETES_MAX):
            deletes = [self._run(partial(request, name)) for name in names[at : at + DELETES_MAX]]
            for outcome in await gather(*deletes, return_exceptions=True):
                if outcome is not None:
                    raise outcome

    async def _run[T](self, request: Callable[[], Awaitable[T]]) -> T:
        """Run an idempotent request, and repeat it if it is interrupted or the server is busy. Raises StoreError."""
        retries = {_BUSY: iter(BUSY_PAUSES_SECONDS), _TRANSIENT: iter(TRANSIENT_PAUSES_SECONDS)}
        while True:
            try:
                return await request()
            except (BaseError, OSError, ValueError) as error:
                pauses = next((left for kind, left in retries.items() if kind.search(str(error))), None)
                if pauses is None or (pause_seconds := next(pauses, None)) is None:
                    raise self._error_of(error) from None
            await sleep(pause_seconds)

    def _error_of(self, error: Exception) -> StoreError:
        return StoreError(f"{self.target}: {_cause_of(str(error))}")


def _clean_environment() -> None:
    """Make obstore, which reads the AWS_* variables itself, see them as Redan does: stripped, and unset if empty."""
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        if value := bare(os.environ[name]):
            os.environ[name] = value
        else:
            del os.environ[name]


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
