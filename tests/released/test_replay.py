"""Entries of every older feature level have the same effect as in the latest release.

That release was compared with the one before it in the same way, and so on, so old logs replay as they first ran.
"""

from __future__ import annotations

import os
import pickle
import subprocess
from random import Random
from zlib import crc32

import pytest

from kvservice.documents import spelling
from kvservice.documents.text import PIECE_BYTES
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_commands, encode_resp3
from kvservice.state_machine.machine import Machine
from replication.feature_level import NEWEST_LEVEL
from tests.harness.sizes import nightly
from tests.kvservice.commands.newer_calls import NEWER
from tests.kvservice.commands.strategies import ARGUMENTS, POOL_SIZE, stores_for, whole_pool_of
from tests.kvservice.state_machine.log_entries import Entries, EntriesOfLevel4
from tests.released.programs import released_program
from tests.released.releases import HERE, LATEST, LEVELS

START_MS = 1_700_000_000_000
ENTRIES = 3_000
FIRST_LEVELS = {
    name: int(level)
    for level, *names in map(str.split, (HERE / "first_levels.txt").read_text().splitlines())
    for name in names
}
CALLS = 300
"""The number of calls of each command that has new options."""
JSON_PARTS = (
    *(b"{", b"}", b"[", b"]", b",", b":", b'"', b'"a"', b"1", b"0", b"-", b".5", b"e22", b"e999", b"null", b"\n"),
    *(b"\\", b"\\n", b"\\u00e9", b"\\ud83d", b"\\udea2", b"\xc3\xa9", b"\xc3", b"\xff", b"\xed\xa0\x80", b"\x7f"),
)
IMPORTS = "from kvservice.state_machine.machine import Machine; from kvservice.node.commands.registry import TABLE"
"""The programs below run in the release."""
REPLAY = """
import pickle, random, sys
machine = Machine(TABLE, 16, random.Random)
for index, stamp_ms, payload in pickle.load(sys.stdin.buffer):
    machine.begin_entry(index, 1, stamp_ms, payload)
    machine.replay(payload)
    machine.end_entry()
    print(machine.digests.value, machine.tables.digest, machine.request_ids.digest)
"""
CALL = """
import pickle, random, sys
from kvservice.protocol.encoding import encode_commands, encode_resp3
machine = Machine(TABLE, 16, random.Random)
start_ms, log = pickle.load(sys.stdin.buffer)
for index, call in enumerate(log, 1):
    machine.begin_entry(index, 1, start_ms + 10 * index, encode_commands([call]))
    replies = machine.execute(0, [TABLE.spec_for(call)], [call])
    machine.end_entry()
    print(repr(encode_resp3(replies)), machine.digests.value)
"""


@pytest.mark.parametrize("level", [*nightly(*range(2, LEVELS[LATEST])), LEVELS[LATEST]])
@pytest.mark.slow
def test_random_log_gives_same_data_checksum_as_in_earlier_release_after_every_entry(level):
    machine = Machine(TABLE, 16, Random)
    entries, log, digests = (EntriesOfLevel4 if level >= 4 else Entries)(machine, level), [], []
    commands = [[b"REDAN.NEEDS.NEWER.VERSION", b"%d" % level]]
    for index in range(1, ENTRIES):
        log.append((index, START_MS + 100 * index, encode_commands(commands)))
        machine.begin_entry(index, 1, *log[-1][1:])
        machine.replay(log[-1][2])
        machine.end_entry()
        digests.append(f"{machine.digests.value} {machine.tables.digest} {machine.request_ids.digest}")
        commands = [command for command in entries.entry() if is_known_at(level, command)]
    for entry, ours, theirs in zip(log, digests, printed_by(LATEST, REPLAY, log), strict=True):
        assert ours == theirs, entry


@pytest.mark.slow
def test_options_of_level_3_fail_in_a_log_of_level_2_as_they_do_in_the_release():
    """A node of that level logged any option, and the reply to a call with a request id is part of the state."""
    level = 2
    rng, log = Random(level), [[b"REDAN.NEEDS.NEWER.VERSION", b"%d" % level]]
    for name in NEWER:
        for call in rng.sample(whole_pool_of(name)[-POOL_SIZE:], CALLS) if name in ARGUMENTS else ():
            log += [rng.choice(stores_for(name)), call]
    log = [call for call in log if call is log[0] or (is_whole(call) and is_known_at(level, call))]
    called, replayed = Machine(TABLE, 16, Random), Machine(TABLE, 16, Random)
    for index, (call, theirs) in enumerate(zip(log, printed_by(LATEST, CALL, (START_MS, log)), strict=True), 1):
        spec, payload = TABLE.spec_for(call), encode_commands([call])
        for machine in (called, replayed):
            machine.begin_entry(index, 1, START_MS + 10 * index, payload)
        replies = called.execute(0, [spec], [call])
        if spec.is_write:
            replayed.replay(payload)
        for machine in (called, replayed):
            machine.end_entry()
            assert f"{encode_resp3(replies)!r} {machine.digests.value}" == theirs, call


@pytest.mark.slow
def test_valid_and_invalid_json_has_the_same_replies_and_digests_as_in_the_release():
    rng, log = Random(1), [[b"REDAN.NEEDS.NEWER.VERSION", b"%d" % LEVELS[LATEST]]]
    texts = [*spelling.CASES, *(b"".join(rng.choices(JSON_PARTS, k=rng.randrange(1, 5))) for _ in range(ENTRIES))]
    for number, text in enumerate(texts):
        padding = b" " * PIECE_BYTES * (number % 10 == 0)
        log += ([b"JSON.SET", b"k", b"$", form % text + padding] for form in (b"%b", b'["%b"]', b'{"%b":1}'))
    machine = Machine(TABLE, 16, Random)
    for index, (call, theirs) in enumerate(zip(log, printed_by(LATEST, CALL, (START_MS, log)), strict=True), 1):
        machine.begin_entry(index, 1, START_MS + 10 * index, encode_commands([call]))
        replies = machine.execute(0, [TABLE.spec_for(call)], [call])
        machine.end_entry()
        assert f"{encode_resp3(replies)!r} {machine.digests.value}" == theirs, call[-1].rstrip()


def test_random_source_draws_what_it_drew_on_python_3_11():
    """SPOP in a log depends on ``randrange``, whose results Python does not promise to keep."""
    drawn = [
        rng.randrange(0, size)
        for rng in map(Random, [*range(3000), 2**32, 2**33 + 1, 2**63])
        for size in (1, 2, 3, 10, 128, 1000, 2**31, 2**32, 2**40 + 1)
    ]
    assert crc32(repr(drawn).encode()) == 2143534798


def is_whole(call):
    spec = TABLE.find(call[0])
    return spec is not None and spec.is_data and spec.arity_min <= len(call) <= spec.arity_max


def first_level_of(name):
    """Return the level that introduced a command. Declarations do not tell apart the levels that are only replayed."""
    return FIRST_LEVELS.get(name, NEWEST_LEVEL)


def is_known_at(level, command):
    """Return whether a level has the command and the commands that it wraps. Newer options are not filtered out."""
    specs = [TABLE.spec_for(command), *filter(None, map(TABLE.find, command))]
    return all(first_level_of(spec.name) <= level for spec in specs) and not command[0].startswith(b"REDAN.NEEDS.NEWER")


def printed_by(commit, source, given):
    """Run Python code in a release, with a value pickled on its input; return its lines."""
    program = released_program(commit)
    environment = {name: value for name, value in {**os.environ, **program.environment}.items() if value is not None}
    ended = subprocess.run(
        [program.python, "-c", IMPORTS + source],
        input=pickle.dumps(given),
        cwd=program.code,
        env=environment,
        capture_output=True,
    )
    assert ended.returncode == 0, ended.stderr.decode()
    return ended.stdout.decode().splitlines()
