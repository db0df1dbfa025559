"""Bugs that start_node.py plants in a node before it starts, to show that the checkers find them.

Only nodes run this file, so it may import the product.
"""

import itertools
import sys
from types import SimpleNamespace

from kvservice.protocol.table import CommandSpec


def _replace_commands(**replacements) -> None:
    """Let `replacement(run, context, args)` stand for the function `run` of a command."""
    finish_spec = CommandSpec.__post_init__

    def finish_changed_spec(spec: CommandSpec) -> None:
        if replacement := replacements.get(spec.name):
            run = spec.run
            object.__setattr__(spec, "run", lambda context, args: replacement(run, context, args))
            object.__setattr__(spec, "begin", None)
        finish_spec(spec)

    CommandSpec.__post_init__ = finish_changed_spec


def _take_general_path() -> None:
    """Keep all commands on the general path. Call it after ``_replace_commands``."""
    from kvservice.gateway.connection import Connection
    from kvservice.state_machine.machine import Machine

    Connection.fast_path_protocol = lambda _connection: 0
    initialize = Machine.__init__

    def initialize_without_replayer(machine, *arguments, **options):
        initialize(machine, *arguments, **options)
        assert machine._replayer
        machine._replayer = SimpleNamespace(run=lambda _payload, start, db: (start, db))

    Machine.__init__ = initialize_without_replayer


def _lose_or_repeat(reply_if_lost):
    def replacement(run, context, args):
        if args[-1].endswith((b"1", b"4", b"7")):
            return reply_if_lost
        if args[-1].endswith((b"2", b"5", b"8")):
            run(context, args)
        return run(context, args)

    return replacement


def odd_keys_differ() -> None:
    """For the fault "diverge": LINSERT answers otherwise than on other nodes, for keys that no workload uses."""
    _replace_commands(linsert=lambda run, context, args: run(context, args) + args[1].startswith(b"odd:"))


def writes_go_wrong() -> None:
    """One bug for each workload of the histories that does not look for stale reads."""
    _replace_commands(
        rpush=_lose_or_repeat(1),
        xadd=_lose_or_repeat(b"1-1"),
        incrby=lambda run, context, args: run(context, [*args[:2], b"%d" % (int(args[2]) + 1)]),
        mset=lambda run, context, args: run(context, args[:-2]),
        set=lambda run, context, args: run(context, [*args[:-1], b"2000"] if b"PX" in args else args),
    )
    _take_general_path()


def reads_join_proposed_entries() -> None:
    """A read behind a write is answered with that write's entry, although it arrived after the entry was proposed."""
    from kvservice.dispatch.router import Router

    assert hasattr(Router, "_batch_after_writes")
    open_batch = Router.open_batch

    def remember(router):
        router.last_batch = open_batch(router)
        return router.last_batch

    Router.open_batch = remember
    Router._batch_after_writes = lambda router: router.last_batch


def lease_is_checked_once_for_a_poll() -> None:
    from kvservice.gateway.gate import Gate

    assert hasattr(Gate, "_begin_read")
    Gate._begin_read = lambda _gate: True


def read_lease_is_checked_before_the_sockets_are_read() -> None:
    from kvservice.gateway.gate import Gate
    from replication.follower_lease_node import FollowerLeaseNode

    poll, holds_lease = Gate._poll, FollowerLeaseNode.holds_lease

    def check_and_poll(gate):
        node = gate._local_reads._node
        was_held = node is not None and node.holds_lease()
        FollowerLeaseNode.holds_lease = lambda _node: was_held
        try:
            poll(gate)
        finally:
            FollowerLeaseNode.holds_lease = holds_lease

    Gate._poll = check_and_poll


def long_replies_never_end() -> None:
    from kvservice.dispatch.slicing.long_replies import LongReplies

    assert hasattr(LongReplies, "_produce")
    LongReplies._produce = lambda *_arguments: itertools.repeat(1.0)


def watch_sees_no_changes() -> None:
    from kvservice.state_machine.tables.watched_keys import WatchTable

    WatchTable.changed = lambda _table, _database, _key: None


def snapshots_lose_deadlines() -> None:
    """All nodes are equal until they are restarted."""
    from kvservice.state_machine import snapshot

    load_part = snapshot._load_part
    snapshot._load_part = lambda db, slot, values, _expiries, others: load_part(db, slot, values, None, others)


def parcels_lose_the_first_string_of_a_slot() -> None:
    """No snapshot is loaded in a run without faults, so only moves go wrong."""
    from kvservice.state_machine import snapshot

    load_part = snapshot._load_part

    def load_all_but_one(db, slot, values, expiries, others):
        strings = [key for key, value in values.items() if value is not None]
        load_part(db, slot, values, expiries, others)
        for key in strings[:1]:
            db.remove(key)

    snapshot._load_part = load_all_but_one


def coordination_goes_wrong() -> None:
    """Request ids are forgotten, and all comparisons of tokens and versions hold."""
    from kvservice.commands.internal import txn
    from kvservice.state_machine import context
    from kvservice.state_machine.tables.request_ids import RequestIdTable

    # The methods of a compiled class can be overridden, but not replaced.
    context.RequestIdTable = type("Forgetful", (RequestIdTable,), {"load": lambda _table, _answer: None})
    txn.holds = lambda *_arguments: True


def retries_run_whatever_their_age() -> None:
    from kvservice.state_machine.tables.retries import RetryTable

    assert hasattr(RetryTable, "may_have_forgotten")
    RetryTable.may_have_forgotten = lambda *_arguments: False


def pipelines_go_on_after_a_failure() -> None:
    from kvservice.protocol.session import Session

    assert hasattr(Session, "stop")
    Session.stop = lambda *_arguments: None


def resent_reads_are_not_checked() -> None:
    from kvservice.commands.internal.known_request_ids import KNOWN

    _replace_commands(**{KNOWN.decode().lower(): lambda _run, _context, _args: 0})


def queries_ignore_dirty_keys() -> None:
    from kvservice.search.updates import Updater

    add_view = Updater.add_view

    def add_view_without_dirty_keys(updater, db):
        dirty, updater.dirty = updater.dirty, {}
        try:
            return add_view(updater, db)
        finally:
            updater.dirty = dirty

    Updater.add_view = add_view_without_dirty_keys
    Updater._for_views = lambda _updater, value: value


def one_node_diverges() -> None:
    """The node n2 stores something else than the others, and says so in its replies."""
    if "n2" in sys.argv:
        _replace_commands(rpush=lambda run, context, args: run(context, [*args, args[-1]]))
        _take_general_path()


def tracking_remembers_one_key_of_a_command() -> None:
    from kvservice.dispatch.clients.tracking import Tracking

    add_reads = Tracking._add_reads
    Tracking._add_reads = lambda self, session, spec, args: add_reads(
        self, session, spec, args[:2] if spec.name in ("mget", "exists") else args
    )


def skip_lasts_for_two_replies() -> None:
    from kvservice.gateway.connection import Connection

    filtered = Connection._filter_by_reply_mode

    def filter_once_more(self, replies):
        was_skipping = self.reply_mode == "skip"
        kept = filtered(self, replies)
        self.skips_again = was_skipping and not getattr(self, "skips_again", False)
        if self.skips_again:
            self.reply_mode = "skip"
        return kept

    Connection._filter_by_reply_mode = filter_once_more


def errors_are_not_counted() -> None:
    from kvservice.observability.stats import Stats

    count_error = Stats._count_error
    Stats._count_error = lambda self, error: error.resp_prefix == "WRONGTYPE" or count_error(self, error)


def acl_log_never_merges() -> None:
    from kvservice.node.acl.log import Refused

    Refused.is_like = lambda *_denial: False
