"""The command line as its users meet it: output, errors and exit codes."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvservice.cli.inspect import ARGUMENT_BYTES_SHOWN, LoggedCommand, command_line, commands_of, quote, stamp
from kvservice.cli.program import run_command
from kvservice.protocol.encoding import encode_commands
from kvservice.protocol.strict_parser import split_inline
from kvservice.settings.config import SETTINGS
from persistence.data_dir import DataDir
from persistence.disk import RealDisk
from persistence.record import WalRecord
from persistence.wal import Wal, WalOptions
from replication.core.messages import Entry, EntryKind, HardState
from replication.storage import encode_entry, encode_hard_state

ROOT = Path(__file__).resolve().parents[3]
SALT = b"saltsalt"


def write_log(directory: Path, batches: list[list[WalRecord]]) -> None:
    """Write a data directory with a log of these batches, as a node does."""
    disk = RealDisk()
    with DataDir.open(directory, disk, identity=b"n1", make_salt=lambda: SALT) as data_dir:
        wal, _ = Wal.open(data_dir.wal, disk, WalOptions(segment_bytes=64 * 1024), salt=data_dir.salt)
        data_dir.mark_log_created()
        for token, records in enumerate(batches):
            wal.append(records, token)
            wal.write_queued()  # so that each batch is a frame of its own
        wal.close()


def commands_entry(index: int, *commands: list[bytes]) -> WalRecord:
    return encode_entry(Entry(1, index, EntryKind.COMMANDS, 1_700_000_000_123, encode_commands(commands)))


@pytest.fixture
def data_dir(tmp_path: Path) -> Path:
    directory = tmp_path / "data"
    write_log(
        directory,
        [
            [
                encode_hard_state(HardState(1, "n1"), 0),
                encode_entry(Entry(1, 1, EntryKind.NOOP, 1_700_000_000_000, b"")),
            ],
            [commands_entry(2, [b"SET", b"a", b"1"], [b"SELECT", b"3"], [b"SET", b'q"\n', b"\xff\\"])],
            [commands_entry(3, [b"SET", b"long", b"x" * 1000])],
        ],
    )
    return directory


@pytest.fixture
def redan_variables_unset(monkeypatch: pytest.MonkeyPatch) -> None:
    for variable in [name for name in os.environ if name.startswith("REDAN_")]:
        monkeypatch.delenv(variable)


def run_program(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "kvservice", *arguments],
        cwd=ROOT, capture_output=True, text=True, timeout=30, check=False,
        env={**{name: value for name, value in os.environ.items() if not name.startswith("REDAN_")}},
    )  # fmt: skip


def test_cli_prints_commands_of_raft_log_quoted_as_in_redis_cli(
    data_dir: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run_command(["log", str(data_dir)]) == 0
    assert capsys.readouterr().out.splitlines() == [
        '0 term=1 hard-state - "n1"',
        "1 term=1 noop 2023-11-14T22:13:20.000Z",
        "2 term=1 commands 2023-11-14T22:13:20.123Z",
        '    [0] SET "a" "1"',
        '    [3] SET "q\\"\\n" "\\xff\\\\"',
        "3 term=1 commands 2023-11-14T22:13:20.123Z",
        f'    [0] SET "long" "{"x" * ARGUMENT_BYTES_SHOWN}"…(1000 bytes)',
    ]


def test_cli_prints_raft_log_starting_at_requested_index(data_dir: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run_command(["log", str(data_dir), "--from", "3"]) == 0
    assert capsys.readouterr().out.startswith("3 term=1 commands")


def test_cli_prints_raft_log_as_one_untruncated_json_object_per_command(
    data_dir: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run_command(["log", str(data_dir), "--json", "--from", "1"]) == 0
    lines = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    head = {"term": 1, "kind": "commands", "stamp_ms": 1_700_000_000_123}
    assert lines == [
        {"index": 1, "term": 1, "kind": "noop", "stamp_ms": 1_700_000_000_000},
        {"index": 2, **head, "db": 0, "command": ["SET", "a", "1"]},
        {"index": 2, **head, "db": 3, "command": ["SET", 'q"\n', "\\xff\\\\"], "escaped": True},
        {"index": 3, **head, "db": 0, "command": ["SET", "long", "x" * 1000]},
    ]


@pytest.mark.parametrize("options", [(), ("--json",)])
def test_cli_log_goes_on_after_entry_that_cannot_be_decoded_and_exits_with_4(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], options: tuple[str, ...]
) -> None:
    unreadable = encode_entry(Entry(1, 1, EntryKind.COMMANDS, 1, b"*x"))
    write_log(tmp_path / "data", [[unreadable, commands_entry(2, [b"SET", b"later", b"1"])]])
    assert run_command(["log", str(tmp_path / "data"), *options]) == 4
    shown = capsys.readouterr()
    assert ("entry 1 is not readable" in shown.err, '"later"' in shown.out) == (True, True)
    assert run_command(["log", str(tmp_path / "data"), "--from", "2", *options]) == 0


def test_cli_escapes_terminal_control_characters_when_printing_raft_log(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    key = "\x1b[2J\x7f\u0085\u009b31m\u2028\u202eback\U000e0041 grün"
    write_log(tmp_path / "data", [[commands_entry(1, [b"SET", key.encode(), b"1"])]])
    assert run_command(["log", str(tmp_path / "data"), "--json"]) == 0
    (line,) = capsys.readouterr().out.splitlines()
    assert line.isprintable()
    assert "grün" in line
    assert json.loads(line)["command"] == ["SET", key, "1"]
    assert run_command(["log", "no\x1b[31m\u202esuch"]) == 2
    assert capsys.readouterr().err == "redan: no\\x1b[31m\\xe2\\x80\\xaesuch: no such directory\n"


def test_cli_verify_accepts_cleanly_closed_data_directory(data_dir: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run_command(["verify", str(data_dir)]) == 0
    out = capsys.readouterr().out
    assert "META" in out
    assert "sealed" in out
    assert "entries 1 to 3" in out


def test_cli_exits_with_code_3_when_verifying_or_printing_corrupt_wal(
    data_dir: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (segment,) = (data_dir / "wal").glob("*.wal")
    content = bytearray(segment.read_bytes())
    content[content.index(b"long") + 1] ^= 1
    segment.write_bytes(content)
    assert run_command(["verify", str(data_dir)]) == 3
    captured = capsys.readouterr()
    assert f"{segment} is damaged at offset" in captured.out
    assert captured.err == "redan: the data directory is damaged\n"
    assert run_command(["log", str(data_dir)]) == 3
    captured = capsys.readouterr()
    assert '[0] SET "a" "1"' in captured.out
    assert "is damaged at offset" in captured.err


def test_cli_verify_reports_that_start_of_log_is_missing_if_no_snapshot_covers_it(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    write_log(tmp_path / "late", [[commands_entry(7, [b"SET", b"a", b"1"])]])
    assert run_command(["verify", str(tmp_path / "late")]) == 3
    assert "the log begins at entry 7, and no sound snapshot is there" in capsys.readouterr().out


def test_cli_verify_reports_damaged_snapshot_and_missing_meta_file(
    data_dir: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (data_dir / "snapshots" / f"{3:016x}-{1:016x}.snap").write_bytes(b"no snapshot")
    (data_dir / "META").unlink()
    assert run_command(["verify", str(data_dir)]) == 3
    out = capsys.readouterr().out
    assert out.count("damaged") >= 2
    assert "it is missing" in out


@pytest.mark.parametrize("command", ["verify", "log"])
def test_cli_refuses_to_verify_or_print_log_of_path_that_is_not_a_data_directory(
    command: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run_command([command, str(tmp_path / "absent")]) == 2
    assert run_command([command, str(tmp_path)]) == 1
    assert "not a data directory" in capsys.readouterr().err


@pytest.mark.usefixtures("redan_variables_unset")
def test_printed_configuration_shows_where_each_setting_came_from(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("REDAN_TIMEOUT", "7")
    assert run_command(["config", "print", "--origin", "-o", "json", "--maxmemory", "1mb"]) == 0
    printed = json.loads(capsys.readouterr().out)
    assert printed["maxmemory"] == {"value": 1 << 20, "origin": "flag --maxmemory"}
    assert printed["timeout"] == {"value": 7, "origin": "environment REDAN_TIMEOUT"}
    assert printed.keys() == SETTINGS.keys()


@pytest.mark.usefixtures("redan_variables_unset")
@pytest.mark.parametrize(
    ("arguments", "problem"),
    [
        (["--maxmemroy", "1"], "--maxmemroy: no such setting; did you mean --maxmemory?"),
        (["--maxmemory"], "--maxmemory needs a value; if that begins with --, write --maxmemory=VALUE"),
        (
            ["--requirepass", "--name=a"],
            "--requirepass needs a value; if that begins with --, write --requirepass=VALUE",
        ),
        (["--fsync=never"], "--fsync: 'never' is refused; fsync takes one of always, interval, os"),
        (["--config", "/absent.toml"], "/absent.toml: cannot be read: No such file or directory"),
        (["now"], "unexpected argument 'now'"),
    ],
)
def test_serve_reports_usage_error_in_one_line_with_exit_code_2(
    arguments: list[str], problem: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run_command(["serve", *arguments]) == 2
    assert capsys.readouterr().err == f"redan: {problem}\n"


@pytest.mark.slow
def test_cli_subprocess_exits_with_code_2_on_usage_error_and_0_on_success() -> None:
    assert run_program("serve", "--fsync", "never").returncode == 2
    assert run_program("nonsense").returncode == 2
    assert run_program("verify", "/absent").returncode == 2
    version = run_program("version")
    assert (version.returncode, version.stdout.split()[0]) == (0, "redan")


def test_help_of_serve_command_lists_every_setting() -> None:
    # A flag that has an alias is followed by a comma.
    words = run_program("serve", "--help").stdout.replace(",", " ").split()
    assert [setting.flag for setting in SETTINGS.values() if setting.flag not in words] == []


def test_cli_client_modules_do_not_import_pydantic_or_numpy() -> None:
    modules = "kvservice.cli.program, kvservice.cli.handshakes, kvservice.migration.importer"
    code = f"import sys, {modules}; sys.exit('pydantic' in sys.modules or 'numpy' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], cwd=ROOT, check=False, timeout=30).returncode == 0


def test_cli_exits_quietly_on_broken_pipe_when_printing_raft_log(tmp_path: Path) -> None:
    entries = [commands_entry(index, [b"SET", b"k", b"v" * 100]) for index in range(1, 2000)]
    write_log(tmp_path / "data", [entries])
    ended = subprocess.run(
        ["bash", "-c", 'set -o pipefail; "$0" -m kvservice log "$1" | head -1', sys.executable, str(tmp_path / "data")],
        cwd=ROOT, capture_output=True, text=True, timeout=30, check=False,
    )  # fmt: skip
    assert (ended.returncode, ended.stderr) == (0, "")
    assert ended.stdout.startswith("1 term=1 commands")


@given(st.binary(max_size=64))
def test_argument_quoted_in_printed_raft_log_parses_back_to_original(argument: bytes) -> None:
    text = quote(argument)
    assert text.isprintable()
    assert split_inline(text.encode()) == [argument]


@given(st.lists(st.lists(st.binary(max_size=20), min_size=1, max_size=4), max_size=6))
def test_cli_decodes_raft_log_entry_into_original_commands(commands: list[list[bytes]]) -> None:
    plain = [command for command in commands if command[0].upper() != b"SELECT"]
    assert list(commands_of(encode_commands(plain))) == [LoggedCommand(0, command) for command in plain]


def test_cli_rejects_malformed_raft_log_entry() -> None:
    for payload in (b"*1\r\n$3\r\nab\r\n", b"hello", b"*1\r\n"):
        with pytest.raises(ValueError, match="stored commands"):
            list(commands_of(payload))


def test_cli_truncates_long_argument_list_in_printed_raft_log_and_shows_its_length() -> None:
    line = command_line(LoggedCommand(0, [b"DEL", *(b"%d" % number for number in range(1000))]))
    assert line.endswith("…(1000 arguments)")
    assert len(line) < 500


def test_cli_prints_dash_for_raft_log_entry_without_timestamp() -> None:
    assert stamp(0) == "-"
    assert stamp(1) == "1970-01-01T00:00:00.001Z"


@pytest.mark.parametrize(("options", "code"), [([], 0), (["--from", "7"], 0), (["--from", "6"], 4)])
def test_cli_log_exits_with_code_4_if_requested_entries_are_compacted(
    options: list[str], code: int, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    write_log(tmp_path / "late", [[commands_entry(7, [b"SET", b"a", b"1"])]])
    assert run_command(["log", str(tmp_path / "late"), *options]) == code
    shown = capsys.readouterr()
    assert ('SET "a" "1"' in shown.out, "the log begins at entry 7" in shown.err) == (True, bool(code))
