"""For `make run`: print that the node is ready, and a first command to try. Run as `greet.py PID`.

Guarantees: exits when the node is ready or has exited, and after a minute at most; ignores HTTP proxy settings.
Leaves to the caller: starting this as a child of the node, whose process id is PID, and with the node's environment.
"""

import os
import shutil
import sys
import time
from http.client import HTTPConnection, HTTPException

from kvservice.settings.config import Config
from kvservice.settings.sources import load_config

WAIT_SECONDS_MAX = 60
POLL_SECONDS = 0.1


def is_ready(config: Config) -> bool:
    """Return whether the node's readiness probe succeeds."""
    connection = HTTPConnection(config.admin_addr.host, config.admin_addr.port, timeout=1)
    try:
        connection.request("GET", "/readyz")
        return connection.getresponse().status == 200
    except OSError, HTTPException:
        return False
    finally:
        connection.close()


def first_command(config: Config) -> str:
    """Return a command that stores a first key, using redis-cli if it is installed and otherwise `redan ctl`."""
    host, port = config.resp_addr.first[:2]
    if not shutil.which("redis-cli"):
        endpoint = "" if config.grpc_addr.port == 7400 else f" --endpoint {config.grpc_addr.first}"
        password = " --password-file FILE" if config.requirepass else ""
        return f".venv/bin/redan ctl put greeting hello{endpoint}{password}"
    address = "" if host in ("127.0.0.1", "0.0.0.0", "::", "localhost") else f" -h {host}"
    address += "" if port == 6379 else f" -p {port}"
    return f"redis-cli{address}{' --askpass' if config.requirepass else ''} SET greeting hello"


def main() -> None:
    """Wait until the node is ready, then print the message."""
    node = int(sys.argv[1])
    config = load_config({}, os.environ).config
    ends = time.monotonic() + WAIT_SECONDS_MAX
    while time.monotonic() < ends and os.getppid() == node:
        if is_ready(config):
            print(f"\nReady. In another terminal: {first_command(config)}\n", flush=True)
            return
        time.sleep(POLL_SECONDS)


if __name__ == "__main__":
    main()
