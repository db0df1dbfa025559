"""A scripted Redis with documents and indexes, because no package has a server with these modules.

Its snapshot, payloads and replies to FT.INFO were recorded from Redis. Its replication stream is what a test composes.
"""

import json
from contextlib import contextmanager, suppress
from socketserver import BaseRequestHandler, ThreadingTCPServer
from threading import Thread

import hiredis

from tests.kvservice.migration.servers import RECORDED, logged
from tests.kvservice.rdb.test_documents import DUMPS

SNAPSHOT = RECORDED / "documents-and-indexes.rdb"
INFOS = {it["info"][1]: it for it in map(json.loads, (RECORDED / "index-infos.jsonl").read_text().splitlines())}


def encoded(reply):
    if isinstance(reply, list):
        return b"*%d\r\n%b" % (len(reply), b"".join(map(encoded, reply)))
    if isinstance(reply, bytes):
        return b"$%d\r\n%b\r\n" % (len(reply), reply)
    if isinstance(reply, int):
        return b":%d\r\n" % reply
    return b"$-1\r\n" if reply is None else f"{'' if reply.startswith('-') else '+'}{reply}\r\n".encode()


class SearchSource(ThreadingTCPServer):
    daemon_threads = True

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Connection)
        self.url = f"redis://127.0.0.1:{self.server_address[1]}"
        self.indexes = {name: it["info"] for name, it in INFOS.items()}
        self.payloads = {case.name: case.as_cbor for case in DUMPS}
        """What a scan finds."""
        self.snapshot = SNAPSHOT.read_bytes()
        self.forbidden = set()
        self._offset = 0

    def replicate(self, commands):
        self.send(logged(commands))

    def send(self, stream):
        self._offset += len(stream)
        self._replica.sendall(stream)

    def answer(self, peer, words):
        if words[0] in self.forbidden:
            peer.sendall(b"-NOPERM this user has no permissions\r\n")
        elif words == ["CONFIG", "GET", "search-default-dialect"]:
            peer.sendall(encoded([b"search-default-dialect", b"2"]))
        elif words == ["INFO", "modules"]:
            peer.sendall(encoded(b"search_number_of_indexes:%d\r\n" % len(self.indexes)))
        elif words[0] == "PSYNC":
            self._replica, snapshot = peer, self.snapshot
            peer.sendall(b"+FULLRESYNC history 0\r\n$%d\r\n%b" % (len(snapshot), snapshot))
        elif words[:2] != ["REPLCONF", "ACK"]:
            peer.sendall(encoded(self._reply_to(*words[:2])))

    def _reply_to(self, command, name=None):
        return {
            "INFO": b"role:master\r\nmaster_replid:history\r\nmaster_repl_offset:%d\r\n" % self._offset,
            "REPLCONF": "OK",
            "TIME": [b"1", b"0"],
            "SCAN": [b"0", [*self.payloads]],
            "MEMORY": 100,
            "PEXPIRETIME": -1,
            "DUMP": self.payloads.get(name),
            "FT._LIST": [*self.indexes],
            "FT.INFO": self.indexes.get(name),
        }.get(command, "-ERR unknown command")


class _Connection(BaseRequestHandler):
    def handle(self):
        reader = hiredis.Reader(encoding="latin-1")
        with suppress(OSError):
            while received := self.request.recv(65536):
                reader.feed(received)
                while words := reader.gets():
                    self.server.answer(self.request, words)


@contextmanager
def search_source():
    with SearchSource() as server:
        Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
