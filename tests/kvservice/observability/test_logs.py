"""Logging: the line format, redaction, rate limits, and that a logging failure breaks nothing."""

import io
import json
import logging
from collections.abc import Iterator
from queue import SimpleQueue
from typing import Any

import pytest
from grpc._cython import cygrpc

from kvservice.observability import log_limit, logs
from kvservice.observability.log_limit import LINES_MAX
from kvservice.observability.logs import FIELD_CHARACTERS_MAX, Event, Log, configure, report_rate_limited, set_level

log = Log("test")


class Lines(io.StringIO):
    """A stream whose lines are read back as JSON."""

    def objects(self) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self.getvalue().splitlines()]


@pytest.fixture
def lines(monkeypatch: pytest.MonkeyPatch) -> Iterator[Lines]:
    monkeypatch.setattr("kvservice.observability.log_limit.monotonic", lambda: 0.0)
    root = logging.getLogger()
    handlers, level = root.handlers[:], root.level
    stream = Lines()
    configure(node="n7", level="info", form="json", stream=stream)
    yield stream
    configure(node="", level="warning", form="json")
    root.handlers[:] = handlers
    root.setLevel(level)


def test_log_line_has_time_level_node_component_event_and_fields(lines: Lines) -> None:
    log.info(Event.LISTENING, plane="resp", port=6379)
    (line,) = lines.objects()
    assert line.pop("timestamp").endswith("Z")
    assert line == {
        "level": "info",
        "node": "n7",
        "component": "test",
        "event": "listening",
        "plane": "resp",
        "port": 6379,
    }


def test_log_level_change_takes_effect_immediately(lines: Lines) -> None:
    log.debug(Event.LISTENING)
    set_level("debug")
    log.debug(Event.NODE_READY)
    set_level("error")
    log.warning(Event.DRAIN_TIMED_OUT)
    log.error(Event.DISK_FAILED)
    assert [line["event"] for line in lines.objects()] == ["node_ready", "disk_failed"]
    with pytest.raises(KeyError):
        set_level("loud")


def test_logging_redacts_passwords_and_binary_values(lines: Lines) -> None:
    log.info(
        Event.SETTINGS_CHANGED, requirepass="hunter2", new_password="hunter2", key=b"hunter2", view=memoryview(b"x")
    )
    assert "hunter2" not in lines.getvalue()
    (line,) = lines.objects()
    assert (line["requirepass"], line["key"], line["view"]) == ("[hidden]", "<7 bytes>", "<1 bytes>")


def test_log_field_cannot_override_node_level_or_component(lines: Lines) -> None:
    log.info(Event.LISTENING, node="other", level="error", component="x")
    (line,) = lines.objects()
    assert (line["node"], line["level"], line["component"]) == ("n7", "info", "test")


def test_long_log_field_is_truncated(lines: Lines) -> None:
    log.info(Event.COMMAND_DEFECT, error="x" * 100_000)
    (line,) = lines.objects()
    assert len(line["error"]) == FIELD_CHARACTERS_MAX + 1


def test_log_field_with_newline_still_yields_one_line(lines: Lines) -> None:
    log.info(Event.COMMAND_DEFECT, error="a\nb\x00\ud800", items=["x", 1])
    assert len(lines.getvalue().splitlines()) == 1


def test_logged_exception_includes_traceback(lines: Lines) -> None:
    try:
        raise ValueError("broken")
    except ValueError as error:
        log.error(Event.COMMAND_DEFECT, exc_info=error)
    (line,) = lines.objects()
    assert "ValueError: broken" in line["exception"]
    assert "test_logs.py" in line["exception"]


def test_third_party_library_messages_use_same_log_format(lines: Lines) -> None:
    logging.getLogger("uvicorn.error").warning("port %d is odd", 3)
    logging.getLogger("uvicorn.error").info("started")  # ours says that already
    (line,) = lines.objects()
    assert (line["level"], line["component"]) == ("warning", "uvicorn.error")
    assert (line["event"], line["message"]) == ("library_message", "port 3 is odd")
    set_level("debug")
    logging.getLogger("grpc").debug("detail")
    assert lines.objects()[-1]["message"] == "detail"


def test_grpc_client_disconnect_during_response_is_logged_at_debug_level(lines: Lines) -> None:
    library = logging.getLogger("grpc._cython.cygrpc")
    library.error("raised in core", exc_info=cygrpc.ExecuteBatchError("Failed"))
    library.error("raised by a servicer", exc_info=KeyError("a bug"))
    set_level("debug")
    library.error("raised in core", exc_info=cygrpc.ExecuteBatchError("Failed"))
    logged = [(line["level"], line["message"]) for line in lines.objects()]
    assert logged == [("error", "raised by a servicer"), ("debug", "raised in core")]


def test_repeated_log_events_are_rate_limited_and_counted(lines: Lines) -> None:
    for _ in range(LINES_MAX + 7):
        log.warning(Event.AUTHENTICATION_FAILED, address="127.0.0.9:1")
        Log("other").warning(Event.AUTHENTICATION_FAILED)
    log.warning(Event.DRAIN_TIMED_OUT)
    events = [(line["component"], line["event"]) for line in lines.objects()]
    assert events.count(("test", "authentication_failed")) == events.count(("other", "authentication_failed"))
    assert events.count(("test", "authentication_failed")) == LINES_MAX
    assert events[-1] == ("test", "drain_timed_out"), "other events have their own limit"
    report_rate_limited()
    log.warning(Event.AUTHENTICATION_FAILED)
    *_, ours, others, again = lines.objects()
    assert (ours["event"], ours["component"], ours["dropped"]) == ("log_lines_dropped", "test", "authentication_failed")
    assert (ours["count"], others["count"]) == (7, 7)
    assert again["event"] == "authentication_failed"


def test_number_of_suppressed_log_lines_is_reported_even_if_nothing_else_is_logged(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(log_limit, "WINDOW_SECONDS", 0.5)
    told: SimpleQueue[int] = SimpleQueue()
    limit = log_limit.LogLimit(lambda _kind, left_out: told.put(left_out.count))
    admitted = sum(limit.admits(("a", "b")) for _ in range(LINES_MAX + 1000))
    while admitted < LINES_MAX + 1000:
        admitted += told.get(timeout=30)
    assert admitted == LINES_MAX + 1000


def test_text_log_format_has_key_value_pairs_and_no_color_outside_terminal(lines: Lines) -> None:
    stream = io.StringIO()
    configure(node="n1", level="info", form="text", stream=stream)
    log.info(Event.LISTENING, plane="resp", key=b"abc")
    text = stream.getvalue()
    assert "listening" in text
    assert "plane=resp" in text
    assert "<3 bytes>" in text
    assert "\x1b" not in text, "colours are for terminals"
    assert lines.getvalue() == ""


def test_text_log_format_escapes_terminal_control_characters(lines: Lines) -> None:
    stream = io.StringIO()
    configure(node="n1", level="info", form="text", stream=stream)
    log.warning(Event.PEER_LOST, error="\x1b[2J\nforged\u202e")
    log.error(Event.COMMAND_DEFECT, exc_info=ValueError("\x1b[2J\u202e"))
    assert all(line.isprintable() for line in stream.getvalue().split("\n"))
    assert "\\x1b[2J\\nforged\\xe2\\x80\\xae" in stream.getvalue()
    assert lines.getvalue() == ""


def test_auto_log_format_is_json_when_output_is_not_a_terminal(lines: Lines) -> None:
    stream = Lines()
    configure(node="n1", level="info", form="auto", stream=stream)
    log.info(Event.LISTENING)
    assert stream.objects()[0]["event"] == "listening"


class FullDisk(io.StringIO):
    def write(self, _text: str) -> int:
        raise OSError(28, "No space left on device")


def test_logging_to_full_or_closed_stream_does_not_raise(lines: Lines) -> None:
    for stream in (FullDisk(), io.StringIO()):
        configure(node="n1", level="info", form="json", stream=stream)
        if not isinstance(stream, FullDisk):
            stream.close()
        log.error(Event.DISK_FAILED)
    assert lines.getvalue() == ""


def test_event_names_in_log_lines_are_lowercase_constants() -> None:
    assert [event for event in Event if event.value != event.name.lower()] == []
    assert logs.LEVELS.keys() == {"debug", "info", "warning", "error"}
