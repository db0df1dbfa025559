"""Each parser that this project has written gets damaged copies of the inputs of other tests.

It must refuse them with its own error, or give the result of its reference. Errors of memory show only in the build of
`make test-sanitizers`. TEST_FUZZ_SECONDS sets the time for each parser, and TEST_FUZZ_SEED repeats a run.
"""

from __future__ import annotations

import json
import os
import time
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from io import BytesIO
from itertools import pairwise, takewhile
from random import Random

import grpc
import pytest

from kvservice.commands.generic.dump import FOOTER_BYTES, payload_of
from kvservice.commands.internal import importing
from kvservice.documents.paths import parse_path, texts_at
from kvservice.documents.text import document_of
from kvservice.errors import RedanError, RequestError
from kvservice.migration.buffer import Buffer
from kvservice.migration.errors import MigrationError
from kvservice.migration.rdb_reader import Keys, RdbReader
from kvservice.node.commands.registry import TABLE
from kvservice.protocol.encoding import encode_commands
from kvservice.protocol.reply import OK
from kvservice.rdb.cbor import json_of
from kvservice.rdb.documents import STRING_AT
from kvservice.rdb.strings import BadPayload, string_at
from kvservice.settings.values import HostPort
from persistence.errors import StorageError
from persistence.record import decode_records, encode_records
from redan.kv.v1 import kv_pb2
from replication import wire
from tests.fuzz.mutations import mutated
from tests.harness.disk import FaultyDisk
from tests.harness.inprocess import InProcess
from tests.harness.module_answers import MODULES
from tests.harness.scripts import steps_of
from tests.kvservice.commands.payloads import RECORDED as PAYLOADS
from tests.kvservice.dispatch.api_clients import ApiClients
from tests.kvservice.gateway import test_front_against_general_path
from tests.kvservice.gateway.paired_nodes import SteppedNode
from tests.kvservice.grpc import test_fast_path, test_field_counts
from tests.kvservice.migration.servers import RECORDED as FILES
from tests.kvservice.rdb.test_documents import DUMPS
from tests.kvservice.scripting.engines import evaluate, small_engine
from tests.kvservice.scripting.test_host import PATTERN_PARTS
from tests.kvservice.search.indexed_node import IndexedNode
from tests.persistence.logs import entry, log_of, read_back, segment_paths
from tests.replication import test_forward_wire, test_wire_compiled

SECONDS = float(os.environ.get("TEST_FUZZ_SECONDS", "0"))
SEED = int(os.environ.get("TEST_FUZZ_SEED", "1"))
INPUTS_MIN = 200
INPUT_BYTES_MAX = 20_000

pytestmark = [pytest.mark.slow, pytest.mark.timeout(120 + 2 * SECONDS)]


def fuzz(name: str, inputs: Sequence[bytes], is_accepted: Callable[[bytes], object]) -> None:
    """Try damaged inputs. Some must be accepted and some refused, or they have not reached far into the parser."""
    rng, until = Random(SEED), time.monotonic() + SECONDS
    tried = accepted = 0
    while tried < INPUTS_MIN or time.monotonic() < until:
        data = mutated(rng, inputs)
        try:
            accepted += bool(is_accepted(data))
        except Exception as error:
            error.add_note(f"seed {SEED}, input {tried}: {data!r:.2000}")
            raise
        tried += 1
    print(f"\nfuzzed {name}: seed {SEED}, {tried:,} inputs, {accepted:,} accepted")
    assert 0 < accepted < tried


def test_count_of_fields_of_fuzzed_request_covers_what_protobuf_decodes():
    command = kv_pb2.Command(args=[b"SET", b"key", bytes(200)], request_id="1")
    requests = [kv_pb2.PipelineRequest(batch_id=300, commands=[command] * count) for count in (1, 3, 20)]
    fuzz("field counts", [request.SerializeToString() for request in requests], test_field_counts.checked_count)


def test_fuzzed_resp_input_gets_same_replies_from_compiled_and_python_servers():
    names = {"s": "s", "l": "l", "z": "z", "h": "h", "n": 7}
    lines = [
        line.format(**names).encode().split()
        for line in (*test_front_against_general_path.WRITES, *test_front_against_general_path.READS)
    ]
    inputs = [encode_commands(lines[at : at + count]) for at in range(len(lines)) for count in (1, 3)]
    inputs += [encode_commands([[b"MULTI"], line, [b"EXEC"]]) for line in lines]
    inputs += [
        encode_commands([[name, b"return KEYS", b"2", b"s", b"l", b"7"]] * 2) for name in (b"EVAL", b"fcall")
    ] * 9
    inputs += [b" ".join(line) + b' "a\\x00"\r\n' for line in lines[:5]]
    nodes = []

    def is_answered(data: bytes) -> bool:
        if not nodes or len(nodes[0].node.driver.log) > 500 or len(nodes[0].clients) > 200:
            for node in nodes:
                node.close()
            nodes[:] = SteppedNode(has_front=True), SteppedNode(has_front=False)
        received = []
        for node in nodes:
            client = node.connect()
            client.send_bytes(data)
            node.settle()
            received.append(client.taken())
        assert received[0] == received[1]
        return received[0] and b"-ERR" not in received[0]

    try:
        fuzz("RESP", inputs, is_answered)
    finally:
        nodes[0].close()


def test_fuzzed_dump_payloads_are_restored_or_rejected_cleanly():
    keys = InProcess()

    def is_restored(body: bytes) -> bool:
        reply = keys.run(b"RESTORE", b"k", 0, payload_of(body), b"REPLACE")
        if reply == OK and keys.say("EXISTS k"):
            assert keys.run(b"RESTORE", b"k", 0, keys.say("DUMP k"), b"REPLACE") == OK
        return reply == OK

    bodies = [case.payload[:-FOOTER_BYTES] for case in PAYLOADS if len(case.payload) < INPUT_BYTES_MAX]
    bodies += [payload[:-FOOTER_BYTES] for case in DUMPS for payload in (case.as_cbor, case.as_text)]
    fuzz("DUMP", bodies, is_restored)


def test_fuzzed_cbor_becomes_valid_json_or_is_rejected_cleanly():
    def is_converted(cbor: bytes) -> bool:
        try:
            text = json_of(cbor)
        except BadPayload, RequestError:
            return False
        json.loads(text, parse_constant=pytest.fail)
        return True

    fuzz("CBOR", [string_at(case.as_cbor, STRING_AT)[0] for case in DUMPS], is_converted)


def test_fuzzed_rdb_files_are_imported_or_rejected_cleanly():
    keys, spec = InProcess(), TABLE.find_any(importing.KEYS)
    # A checksum of zero is not checked.
    inputs = [path.read_bytes()[:-8] + bytes(8) for path in sorted(FILES.glob("*.rdb"))]
    inputs += [
        b"REDIS0011\xfe\x00%b\x01k%b\xff%b" % (case.payload[:1], case.payload[1:-FOOTER_BYTES], bytes(8))
        for case in PAYLOADS
    ]

    def is_imported(content: bytes) -> bool:
        try:
            for part in RdbReader(Buffer(BytesIO(content).read)).parts():
                if isinstance(part, Keys):
                    flags = b"%d" % importing.REPLACE
                    spec.run(keys.context, [importing.KEYS, flags, b"1000", b"1000000", part.records])
        except MigrationError, RedanError:
            return False
        for key in keys.say("KEYS *"):
            assert keys.run(b"RESTORE", key, 0, keys.run(b"DUMP", key), b"REPLACE") == OK
            keys.run(b"DEL", key)
        return True

    fuzz("RDB", [content for content in inputs if len(content) < INPUT_BYTES_MAX], is_imported)


def test_fuzzed_peer_messages_decode_the_same_as_with_protobuf_library():
    rng = Random(0)
    inputs = [wire.encode_request([test_wire_compiled.message(rng) for _ in range(2)]) for _ in range(100)]

    def is_decoded(raw: bytes) -> bool:
        results = []
        for decode in (wire.decode_request, wire._decode_with_protobuf):
            with suppress(wire.WireError):
                results.append(repr(decode(raw)))
        assert results in ([], results[:1] * 2)
        return bool(results)

    fuzz("protobuf of peers", inputs, is_decoded)


def test_fuzzed_forwarded_batches_decode_the_same_as_with_protobuf_library():
    rng = Random(0)
    inputs = [encoded for _ in range(50) for encoded in test_forward_wire.request_and_response(rng)]
    fuzz("protobuf of forwarding", inputs, test_forward_wire.is_decoded_like_protobuf)


def test_fuzzed_grpc_get_and_set_requests_cause_no_internal_error():
    node = SteppedNode(has_front=False, grpc_addr=HostPort("127.0.0.1", 0), maxmemory=1 << 26)
    requests = [request for _method, request in test_fast_path.REQUESTS.values()]
    inputs = [request if isinstance(request, bytes) else request.SerializeToString() for request in requests]

    def is_answered(raw: bytes) -> bool:
        answered = False
        for method in ("Get", "Set"):
            try:
                answered |= bool(clients.call_with_bytes(method, raw))
            except grpc.RpcError as error:
                assert error.code().name not in ("UNKNOWN", "UNAVAILABLE"), error  # noqa: PT017
        return answered

    with closing(ApiClients(node.node, node.settle)) as clients:
        fuzz("protobuf of Get and Set", inputs, is_answered)


def test_fuzzed_wal_segment_yields_its_first_entries_or_raises_storage_error():
    records = [entry(index, 30 * index) for index in range(1, 9)]
    disk = log_of(*records)
    [path] = segment_paths(disk)
    whole = disk.content(path)

    def is_opened(start: bytes) -> bool:
        with suppress(ValueError):
            decode_records(start)
        try:
            found = read_back(FaultyDisk({path: start.ljust(len(whole), b"\0")}))
        except StorageError:
            return False
        assert found == records[: len(found)]
        return True

    fuzz("log frames", [whole.rstrip(b"\0")] * 4 + [encode_records(records)], is_opened)


def test_fuzzed_json_paths_are_refused_or_select_valid_json():
    setting, *reads = steps_of((MODULES / "one-client" / "json_paths.txt").read_text())
    document = document_of(setting.command[3])

    def is_accepted(path: bytes) -> bool:
        try:
            [texts] = texts_at(document.text, [parse_path(path)])
        except RequestError:
            return False
        assert all(text in document.text and document_of(text).text == text for text in texts)
        return True

    fuzz("JSON paths", [step.command[2] for step in reads if step.command[2]], is_accepted)


@pytest.mark.parametrize("recording", ["tags_and_numbers", "text", "geo", "vectors", "ranking", "definitions"])
def test_fuzzed_queries_and_definitions_get_an_answer_or_an_error(recording):
    commands = [step.command for step in steps_of((MODULES / "one-client" / f"search_{recording}.txt").read_text())]
    name = b"FT.CREATE" if recording == "definitions" else b"FT.SEARCH"
    node = IndexedNode(*takewhile(lambda command: command[0] != name, commands))

    def is_accepted(words: bytes) -> bool:
        reply = node.say([name, *words.split(b"\n")])
        if reply == "OK":
            node.say("FLUSHALL")
        node.driver.log.clear()
        return reply == "OK" or isinstance(reply, list)

    fuzz(f"search: {recording}", [b"\n".join(command[1:]) for command in commands if command[0] == name], is_accepted)


def test_fuzzed_pipelines_and_expressions_get_an_answer_or_an_error():
    commands = [step.command for step in steps_of((MODULES / "one-client" / "search_pipelines.txt").read_text())]
    node = IndexedNode(*(command for command in commands if command[0] in (b"FT.CREATE", b"HSET", b"JSON.SET")))
    pipelines = [command[1:] for command in commands if command[0] == b"FT.AGGREGATE"]
    expressions = [text for words in pipelines for step, text in pairwise(words) if step in (b"APPLY", b"FILTER")]

    def is_accepted(*words: bytes) -> bool:
        return isinstance(node.say([b"FT.AGGREGATE", *words]), list)

    fuzz("pipelines", [b"\n".join(words) for words in pipelines], lambda text: is_accepted(*text.split(b"\n")))
    fuzz("expressions", expressions, lambda text: is_accepted(b"i", b"@id:[1 3]", b"APPLY", text))


def test_fuzzed_json_text_is_refused_or_keeps_its_value():
    steps = steps_of((MODULES / "one-client" / "json_text.txt").read_text())

    def is_accepted(text: bytes) -> bool:
        try:
            document = document_of(text)
        except RequestError:
            return False
        assert json.loads(document.text) == json.loads(text)
        return True

    fuzz("JSON text", [step.command[3] for step in steps if step.command[0] == b"JSON.SET"], is_accepted)


DOCUMENT = (
    "{a = {1, -2.5, 'text', true, {}}, [string.rep('k', 40)] = 2^40, e = '\\0\\n\"\\195\\169', n = {x = {y = -70000}}}"
)
CODECS = """
local decoded = 0
for decode, encode in pairs({[cjson.decode] = cjson.encode, [cmsgpack.unpack] = cmsgpack.pack}) do
  local ok, value = pcall(decode, ARGV[1])
  if ok then decoded = decoded + 1 pcall(encode, value) end
end
pcall(cmsgpack.unpack_limit, ARGV[1], 2, 1)
pcall(struct.unpack, ARGV[1]:sub(1, 12), ARGV[1])
pcall(struct.size, ARGV[1]:sub(1, 12))
return decoded
"""
# The pattern is short because matching can take exponential time, and this engine has no time limit.
PATTERNS = """
local pattern, text = ARGV[1]:sub(1, 12), 'aab1 (a(b)) ]-A\\0\\n' .. ARGV[1]:sub(-8)
pcall(string.match, text, pattern, -5)
pcall(string.gsub, text, pattern, ARGV[1]:sub(-4))
pcall(function() for _ in text:gmatch(pattern) do end end)
return pcall(string.find, text, pattern)
"""


def test_fuzzed_input_does_not_crash_lua_cjson_cmsgpack_or_struct():
    engine = small_engine()
    inputs = [evaluate(engine, f"return {encode}({DOCUMENT})") for encode in ("cjson.encode", "cmsgpack.pack")] * 3
    inputs += [b'["\\ud83d\\ude00\\u00e9", 1e308, -0.1E-5, null]', b">I2i8bsc0!4dxf"]
    fuzz("Lua's codecs", inputs, lambda data: evaluate(engine, CODECS, data))


def test_fuzzed_patterns_do_not_crash_lua_string_matching():
    engine, rng = small_engine(), Random(0)
    inputs = ["".join(rng.choices(PATTERN_PARTS, k=4)).encode("latin-1") for _ in range(500)]
    fuzz("Lua's patterns", inputs, lambda data: evaluate(engine, PATTERNS, data))
