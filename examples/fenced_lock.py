"""Updates a value under a lock, over gRPC. The fencing token stops a holder that has lost the lock without noticing.

The client finds a live node by itself. It gives each write a request id, so its retries never apply one twice.
"""

import os
import sys

from redan_client import Client, LeaseLostError, OutcomeUnknownError

NODES = os.environ.get("GRPC_NODES", "127.0.0.1:7400").split(",")
LOCK, KEY = "report", "report:edition"


def publish(client: Client, token: int, edition: int) -> bool:
    """Write the edition only if the token still holds the lock, and return whether it did."""
    transaction = client.transaction().expect_lock(LOCK, token)
    transaction.success.set(KEY, edition)
    return bool(transaction.execute())


def main() -> None:
    """Publish the next edition, and then try the same with a token that is no longer valid."""
    with Client(NODES, password=os.environ.get("REDIS_PASSWORD", "")) as client:
        # The lease is renewed in the background. Its TTL is longer than a failover, so it survives one.
        with client.lock(LOCK, ttl=10) as lock:
            token, edition = lock.token, int(client.get(KEY) or 0) + 1
            if not publish(client, token, edition):
                sys.exit("the lock was lost, and nothing was written")
            print(f"published edition {edition} with token {token}")
        # This is what a holder does that wakes up after its lease has expired.
        print("a write with the old token was", "applied" if publish(client, token, 0) else "refused")


if __name__ == "__main__":
    try:
        main()
    except LeaseLostError:
        sys.exit("the lease expired, so another program may hold the lock")
    except OutcomeUnknownError:
        # The client has already retried until its timeout. A new attempt would have a new request id.
        sys.exit(f"the outcome is unknown; read {KEY} before you try again")
