"""The clients of the drill. This file runs in a pod, as `python -c`, and needs only the standard library.

The first line of standard input is a JSON object that says what to do, and the result is printed as JSON:

- ``write``: write to ``host`` until the line ``stop``. Any other line is the password for new connections.
- ``read``: read ``keys`` from each of ``hosts``, and list those that do not have their own name as their value.

Guarantees: a key is reported only if its SET was answered with OK, and no key is written twice. Writing also ends when
    standard input is closed, and after SECONDS_MAX.
"""

import json
import socket
import sys
import threading
import time
from contextlib import closing

PORT = 6379
SECONDS_MAX = 1800
TIMEOUT_SECONDS = 5
PAUSE_SECONDS = 0.05
KEYS_AT_ONCE = 1000
KEEPS_CONNECTION = {"a": True, "b": True, "c": True, "reconnecting": False}


class ReplyError(Exception):
    pass


def encoded(words):
    return (f"*{len(words)}\r\n" + "".join(f"${len(word.encode())}\r\n{word}\r\n" for word in words)).encode()


class Connection:
    def __init__(self, host, password, timeout=TIMEOUT_SECONDS):
        self.socket = socket.create_connection((host, PORT), timeout)
        self.file = self.socket.makefile("rb")
        try:
            self.call("AUTH", password)
        except OSError, ReplyError:
            self.close()
            raise

    def close(self):
        self.file.close()
        self.socket.close()

    def call(self, *words):
        self.socket.sendall(encoded(words))
        return self.read()

    def get_all(self, keys):
        # Not MGET, whose keys must share a slot once there are shards.
        self.socket.sendall(b"".join(encoded(("GET", key)) for key in keys))
        return [self.read() for _ in keys]

    def read(self):
        line = self.file.readline().decode()
        if not line.endswith("\r\n"):
            raise ConnectionError("closed by the server")
        kind, rest = line[0], line[1:-2]
        if kind == "-":
            raise ReplyError(rest)
        if kind == "$":
            return None if rest == "-1" else self.file.read(int(rest) + 2)[:-2].decode()
        return [self.read() for _ in range(int(rest))] if kind == "*" else rest


def write(host, password, prefix):
    # The address of a Service does not change, and a slow resolver is not to count as a pause of Redan.
    address = socket.gethostbyname(host)
    begin, stopping = time.monotonic(), threading.Event()
    acknowledged, errors = {name: [] for name in KEEPS_CONNECTION}, []

    def run(name):
        connection, number = None, 0
        while not stopping.wait(PAUSE_SECONDS) and time.monotonic() < begin + SECONDS_MAX:
            number += 1
            key = f"{prefix}:{name}:{number}"
            is_kept = KEEPS_CONNECTION[name]
            try:
                connection = connection or Connection(address, password)
                if connection.call("SET", key, key) == "OK":
                    acknowledged[name].append((time.monotonic() - begin, key))
            except (OSError, ReplyError) as error:
                errors.append((time.monotonic() - begin, f"{type(error).__name__}: {error}"))
                # Like a connection pool, keep a connection that has answered, even with an error.
                is_kept = is_kept and isinstance(error, ReplyError)
            if connection and not is_kept:
                connection.close()
                connection = None
        if connection:
            connection.close()

    threads = [threading.Thread(target=run, args=(name,), daemon=True) for name in KEEPS_CONNECTION]
    for thread in threads:
        thread.start()
    print("writing", flush=True)
    while (line := sys.stdin.readline().rstrip("\n")) not in ("", "stop"):
        password = line
    stopping.set()
    seconds = time.monotonic() - begin
    for thread in threads:
        thread.join()
    return {"seconds": seconds, "acknowledged": acknowledged, "errors": errors}


def read(hosts, password, keys):
    missing = {}
    for name, host in hosts.items():
        batches = (keys[start : start + KEYS_AT_ONCE] for start in range(0, len(keys), KEYS_AT_ONCE))
        with closing(Connection(host, password, timeout=60)) as connection:
            values = [value for batch in batches for value in connection.get_all(batch)]
        missing[name] = [key for key, value in zip(keys, values, strict=True) if key != value]
    return missing


if __name__ == "__main__":
    ((task, arguments),) = json.loads(sys.stdin.readline()).items()
    print(json.dumps({"write": write, "read": read}[task](**arguments)))
