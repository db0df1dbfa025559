"""The Redan client: `Client` blocks, `AsyncClient` is for asyncio. Both find the leader and retry when it is safe."""

import os

# gRPC reads it at its first use. Its own resolver waits for a DNS server also for names that stand in /etc/hosts.
os.environ.setdefault("GRPC_DNS_RESOLVER", "native")

from redan_client.aio import AsyncClient
from redan_client.calls import ReadMode
from redan_client.coordination_requests import LeaseInfo, LockInfo
from redan_client.errors import (
    AuthenticationError,
    CompactedError,
    LeaseLostError,
    LockHeldError,
    NotAppliedError,
    OutcomeUnknownError,
    RedanError,
    RequestError,
)
from redan_client.leases_aio import AsyncLease, AsyncLock
from redan_client.leases_sync import Lease, Lock
from redan_client.policy import Settings
from redan_client.range_requests import Change, Position, RangeEntry, Swap
from redan_client.requests import NEVER, Entry, Versioned
from redan_client.sending_aio import AsyncPipeline, AsyncTransaction
from redan_client.sending_sync import Pipeline, Transaction
from redan_client.stubs.kv_pb2 import RankRange, ScoreRange, TextRange
from redan_client.sync import Client
from redan_client.tls import Tls
from redan_client.transactions import TransactionResult
from redan_client.watches_aio import AsyncWatch
from redan_client.watches_sync import Watch

__all__ = [
    "NEVER",
    "AsyncClient",
    "AsyncLease",
    "AsyncLock",
    "AsyncPipeline",
    "AsyncTransaction",
    "AsyncWatch",
    "AuthenticationError",
    "Change",
    "Client",
    "CompactedError",
    "Entry",
    "Lease",
    "LeaseInfo",
    "LeaseLostError",
    "Lock",
    "LockHeldError",
    "LockInfo",
    "NotAppliedError",
    "OutcomeUnknownError",
    "Pipeline",
    "Position",
    "RangeEntry",
    "RankRange",
    "ReadMode",
    "RedanError",
    "RequestError",
    "ScoreRange",
    "Settings",
    "Swap",
    "TextRange",
    "Tls",
    "Transaction",
    "TransactionResult",
    "Versioned",
    "Watch",
]
