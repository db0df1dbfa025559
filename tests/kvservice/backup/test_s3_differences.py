"""The bucket store against a mock of servers that differ from a plain bucket at Amazon."""

import os
import socket
import struct
import threading
from base64 import b64encode
from datetime import timedelta
from hashlib import sha256
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit

import pytest

from kvservice.backup import s3
from kvservice.backup.errors import StoreError


class Bucket(BaseHTTPRequestHandler):
    """Has no bulk delete, answers 404 to the DELETE of a missing file, and rejects checksums unless it is locked."""

    def serve(self):
        server, name = self.server, urlsplit(self.path).path.removeprefix("/bucket").lstrip("/")
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        checksum = self.headers.get("x-amz-checksum-sha256")
        server.methods.append(self.command)
        server.headers = self.headers
        if server.faults:
            return server.faults.pop()(self)
        if server.refusals:
            return self.refuse(*server.refusals.pop())
        if self.command == "POST":
            return self.refuse(501, "NotImplemented")
        if self.command == "PUT":
            if server.is_locked and checksum != b64encode(sha256(body).digest()).decode():
                return self.refuse(400, "InvalidRequest", "Object Lock needs a Content-MD5 or x-amz-checksum- header")
            if checksum and not server.is_locked:
                return self.refuse(400, "InvalidArgument", "Unsupported header x-amz-checksum-sha256")
            server.files[name] = body
            return self.answer(200)
        if not name:
            listed = "".join(
                f"<Contents><Key>{key}</Key><Size>{len(content)}</Size>"
                "<LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
                for key, content in server.files.items()
            )
            return self.answer(200, f"<ListBucketResult>{listed}</ListBucketResult>".encode())
        if name not in server.files:
            return self.refuse(404, "NoSuchKey")
        if self.command == "DELETE":
            del server.files[name]
            return self.answer(204)
        return self.answer(200, server.files[name])

    do_GET = do_PUT = do_POST = do_DELETE = serve  # noqa: N815

    def reset(self):
        self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        os.close(self.connection.detach())

    def hang_up(self):
        self.close_connection = True

    def stay_silent(self):
        self.rfile.read(1)

    def time_out(self):
        self.refuse(400, "RequestTimeout")

    def truncate(self):
        self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\na")

    def refuse(self, status, code, text="Refused"):
        self.answer(status, f"<Error><Code>{code}</Code><Message>{text}</Message></Error>".encode())

    def answer(self, status, body=b""):
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Connection", "close")
        self.send_header("ETag", '"1"')
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_arguments):
        pass


class Server(ThreadingHTTPServer):
    request_queue_size = 64


@pytest.fixture
def bucket():
    with Server(("127.0.0.1", 0), Bucket) as server:
        server.files, server.methods, server.refusals, server.is_locked = {}, [], [], False
        server.faults = []
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


@pytest.fixture
def pauses(monkeypatch):
    """The pauses of the store, which take no time. The library's own quick retries are turned off."""
    taken = []

    async def sleep(seconds):
        taken.append(seconds)

    monkeypatch.setattr(s3, "sleep", sleep, raising=False)
    monkeypatch.setattr(s3, "RETRIES_MAX", 0)
    return taken


@pytest.fixture
def environment(bucket, pauses, monkeypatch):
    """The environment of this process, in which every address that obstore may use is that of the mock."""
    for name in [name for name in os.environ if name.startswith("AWS_") or name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    keys = {"AWS_ACCESS_KEY_ID": "tester", "AWS_SECRET_ACCESS_KEY": "secret-word"}
    urls = dict.fromkeys(("AWS_ENDPOINT_URL", "AWS_METADATA_ENDPOINT"), f"http://127.0.0.1:{bucket.server_port}")
    for name, value in (keys | urls).items():
        monkeypatch.setenv(name, value)
    return os.environ


@pytest.fixture
def store(environment):
    return s3.BucketStore("s3://bucket", environment)


async def test_s3_delete_works_without_bulk_api_and_ignores_missing_files(bucket, store):
    names = [f"log/{number}" for number in range(40)]
    bucket.files.update(dict.fromkeys([*names[1::2], "kept"], b"x"))
    await store.delete(names)
    assert list(bucket.files) == ["kept"]


async def test_s3_delete_raises_error_on_access_denied(bucket, store):
    bucket.refusals = [(403, "AccessDenied")]
    with pytest.raises(StoreError, match="AccessDenied"):
        await store.delete(["a", "b"])


@pytest.mark.parametrize("is_locked", [True, False])
async def test_s3_upload_sends_checksum_only_to_server_that_requires_it(bucket, store, is_locked):
    bucket.is_locked = is_locked
    for name in "abc":
        await store.put(name, name.encode())
    assert bucket.files == {"a": b"a", "b": b"b", "c": b"c"}
    assert bucket.methods == ["PUT"] * (3 + is_locked)


@pytest.mark.parametrize("refusal", [(503, "SlowDown"), (503, "ServiceUnavailable"), (429, "TooManyRequests")])
async def test_every_s3_request_is_retried_while_server_is_throttling(bucket, store, refusal):
    async def when_busy(request):
        bucket.refusals = [refusal] * 5
        return await request

    await when_busy(store.put("log/a", b"abc"))
    assert await when_busy(store.get("log/a")) == b"abc"
    assert await when_busy(store.sizes("log")) == {"log/a": 3}
    assert not await when_busy(store.is_empty())
    await when_busy(store.delete(["log/a"]))
    assert bucket.files == {}


@pytest.mark.parametrize(("status", "code", "seconds"), [(503, "SlowDown", 60), (403, "AccessDenied", 0)])
async def test_s3_store_retries_throttling_for_one_minute_but_not_access_denied(
    bucket, store, pauses, status, code, seconds
):
    bucket.refusals = [(status, code)] * 100
    with pytest.raises(StoreError, match=f"^s3://bucket: {code}: Refused$"):
        await store.put("a", b"a")
    assert sum(pauses) == seconds


@pytest.mark.parametrize("fault", [Bucket.reset, Bucket.hang_up, Bucket.time_out])
async def test_every_s3_request_is_retried_after_transient_error(bucket, store, fault):
    requests = {
        "put": (["log/a", b"abc"], None),
        "get": (["log/a"], b"abc"),
        "sizes": (["log"], {"log/a": 3}),
        "is_empty": ([], False),
        "delete": ([["log/a"]], None),
    }
    assert set(requests) == {name for name in vars(s3.BucketStore) if not name.startswith("_")}
    for name, (arguments, expected) in requests.items():
        bucket.faults = [fault]
        assert await getattr(store, name)(*arguments) == expected
    assert (bucket.files, len(bucket.methods)) == ({}, 2 * len(requests))


async def test_s3_request_is_retried_after_truncated_response(bucket, store):
    bucket.files["log/a"], bucket.faults = b"abc", [Bucket.truncate]
    assert await store.get("log/a") == b"abc"
    bucket.faults = [Bucket.truncate]
    assert await store.sizes("log") == {"log/a": 3}


@pytest.mark.slow
async def test_s3_delete_is_retried_after_response_timeout(bucket, environment, monkeypatch):
    monkeypatch.setattr(s3, "SILENCE", timedelta(seconds=1))
    bucket.files["a"], bucket.faults = b"abc", [Bucket.stay_silent]
    await s3.BucketStore("s3://bucket", environment).delete(["a"])
    assert bucket.files == {}


async def test_persistent_s3_timeout_is_reported_after_four_attempts(bucket, store):
    bucket.faults = [Bucket.time_out] * 100
    with pytest.raises(StoreError, match="RequestTimeout"):
        await store.put("a", b"a")
    assert bucket.methods == ["PUT"] * 4


@pytest.mark.parametrize(
    ("name", "header", "value", "sent"),
    [
        ("AWS_SESSION_TOKEN", "x-amz-security-token", "", None),
        ("AWS_SERVER_SIDE_ENCRYPTION", "x-amz-server-side-encryption", " ", None),
        ("AWS_SERVER_SIDE_ENCRYPTION", "x-amz-server-side-encryption", "AES256\n", "AES256"),
    ],
)
async def test_aws_environment_variables_are_trimmed_and_empty_ones_ignored(
    bucket, environment, monkeypatch, name, header, value, sent
):
    monkeypatch.setenv(name, value)
    await s3.BucketStore("s3://bucket", environment).put("a", b"a")
    assert bucket.headers.get(header) == sent
