"""Generated conversations of several clients give the same replies, pushes and statistics as on Redis 7.2."""

import re
import socket
import sys
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path

import pytest

from tests.checkers.client_comparison import STATED, Comparison, DifferenceError
from tests.checkers.served import Served
from tests.harness.oracle import REDIS_7_2, Oracle
from tests.harness.process import ROOT, NodeProcess

pytestmark = [pytest.mark.checkers, pytest.mark.timeout(1200)]

DEBUG = ("--enable-debug-command", "yes")
OPTIONS = (*DEBUG, "--fsync", "os")


def without_delay(connect):
    peer = connect()
    peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return peer


@contextmanager
def compared_with_redis(node):
    with Oracle(*DEBUG, "--hz", "100", server=REDIS_7_2) as oracle:
        oracle.connection.socket.close()
        with (
            closing(Served(lambda: oracle.connect().socket)) as redis,
            closing(Served(partial(without_delay, node.connect))) as redan,
        ):
            yield Comparison(redis, redan)


def converse(node, seeds):
    with compared_with_redis(node) as comparison:
        for seed in seeds:
            print("seed", seed)
            comparison.converse(seed)


@pytest.mark.parametrize("seeds", [range(12), pytest.param(range(12, 150), marks=pytest.mark.nightly)], ids=str)
def test_random_multi_client_commands_on_single_node_behave_as_on_redis(tmp_path, seeds):
    with NodeProcess(tmp_path, *OPTIONS) as node:
        converse(node, seeds)


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("bug", "difference"),
    [
        ("tracking_remembers_one_key_of_a_command", r"^(invalidations \w: |no invalidation)"),
        ("skip_lasts_for_two_replies", r"^replies \w: "),
        ("errors_are_not_counted", r"^counted errorstat_"),
        ("acl_log_never_merges", r"^ACL LOG "),
    ],
)
def test_multi_client_comparison_with_redis_detects_injected_bug(tmp_path, bug, difference):
    clock = tmp_path / "clock"
    clock.write_bytes(bytes(8))
    node = NodeProcess(tmp_path, *OPTIONS)
    # The wrapper drops the harness's "python -m kvservice".
    start = f'shift 3; exec "{sys.executable}" -P "{Path(__file__).with_name("start_node.py")}" "{clock}" {bug} "$@"'
    node.wrapper = ("sh", "-c", start, "sh")
    with node, pytest.raises(DifferenceError) as found:
        converse(node, range(30))
    assert re.search(difference, str(found.value), re.MULTILINE), found.value


def test_every_difference_from_redis_that_consistency_checker_tolerates_is_documented():
    page = " ".join((ROOT / "docs/reference/differences.md").read_text().split())
    assert [words for words in STATED.values() if words not in page] == []
