"""`redan ctl lock` ends all processes of its job, and leaves the terminal working. Real processes and a real pty."""

from __future__ import annotations

import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from multiprocessing.connection import wait
from pathlib import Path
from uuid import uuid4

import pytest

from kvservice.cli.job import deadlines_of
from kvservice.cli.job_supervisor import GRACE_SECONDS
from kvservice.cli.locks import TOKEN_VARIABLE
from kvservice.settings.sources import ConfigError, load_config
from redan_client import Client, Settings
from tests.harness.process import TIMEOUT_S, NodeProcess
from tests.harness.tls_nodes import address_of
from tests.harness.waiting import until

pytestmark = pytest.mark.slow

SLEEPER = "sh -c 'echo $$ >>pids; exec sleep 600'"
FAMILY = f"""
    {SLEEPER} | {SLEEPER} &
    (trap '' TERM; {SLEEPER}) &
    (setsid {SLEEPER} &)
    sh -c 'trap "touch handled; exit" TERM; echo $$ >>pids; kill -STOP $$' &
    {SLEEPER}
    sleep 600
"""
"""Six processes: a pipeline, one that ignores SIGTERM, a daemon, a stopped one, and one that the shell waits for."""
DEFAULT_SIGNALS = ("env", "--default-signal")
"""A shell makes what it starts in the background ignore Ctrl-C, which may include these tests."""


def state_of(pid: int) -> str:
    """Return the state of a process, such as T if it is stopped; empty if it has exited."""
    with suppress(OSError):
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0].strip("Z")
    return ""


class Lock:
    """A lock with a name of its own, and the folder in which its jobs run."""

    def __init__(self, node: NodeProcess, client: Client, folder: Path, cleanup: ExitStack) -> None:
        self.name = uuid4().hex
        self.client = client
        self.folder = folder
        self.cleanup = cleanup
        self._ctl = [sys.executable, "-m", "kvservice", "ctl", "--endpoint", address_of(node, "grpc")]
        (folder / "pids").touch()

    def command(self, script: str, ttl: str = "1m") -> list[str]:
        (self.folder / "job.sh").write_text(script)
        return [*self._ctl, "lock", self.name, "--ttl", ttl, "--", "sh", "job.sh"]

    def start(
        self, script: str, processes: int, ttl: str = "1m", before: tuple[str, ...] = ()
    ) -> subprocess.Popen[str]:
        """Start ctl, and wait until this many processes of its job have written their ids."""
        command = [*DEFAULT_SIGNALS, *before, *self.command(script, ttl)]
        with (self.folder / "errors").open("w") as errors:
            # Without a session of its own, a stopped ctl gets SIGHUP if the shell that started the tests exits.
            ctl = subprocess.Popen(
                command,
                cwd=self.folder,
                stdin=subprocess.DEVNULL,
                stdout=errors,
                stderr=errors,
                text=True,
                start_new_session=True,
            )
        self.cleanup.enter_context(ctl)
        self.cleanup.callback(ctl.kill)
        until(lambda: len(self.pids()) == processes, self.errors)
        return ctl

    def pids(self) -> list[int]:
        return [int(word) for word in (self.folder / "pids").read_text().split()]

    def running(self) -> list[int]:
        return [pid for pid in self.pids() if state_of(pid)]

    def errors(self) -> str:
        return (self.folder / "errors").read_text()

    def is_held(self) -> bool:
        return self.client.get_lock(self.name).token > 0


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    with NodeProcess(tmp_path_factory.mktemp("node")) as running:
        yield running


@pytest.fixture
def lock(node: NodeProcess, tmp_path: Path) -> Iterator[Lock]:
    with Client(address_of(node, "grpc"), settings=Settings(timeout=TIMEOUT_S)) as client, ExitStack() as cleanup:
        made = Lock(node, client, tmp_path, cleanup)
        yield made
        for pid in made.running():
            os.kill(pid, signal.SIGKILL)


def test_revoking_lease_ends_every_process_that_cli_runs_under_the_lock(lock: Lock) -> None:
    ctl = lock.start(FAMILY, 6, ttl="9s")
    until(lambda: "T" in map(state_of, lock.pids()), "a stopped process")
    lock.client._run(lock.client._requests.revoke_lease(lock.client.get_lock(lock.name).lease_id))
    assert ctl.wait(TIMEOUT_S) == 1
    assert lock.running() == []
    assert (lock.folder / "handled").exists()
    assert "it was revoked" in lock.errors()


def test_program_run_under_lock_ends_before_next_holder_gets_lock_even_if_cli_is_suspended(lock: Lock) -> None:
    ctl = lock.start(f"{SLEEPER} | {SLEEPER}", 2, ttl="8s")
    ctl.send_signal(signal.SIGSTOP)
    with lock.client.lock(lock.name, ttl=600, wait=TIMEOUT_S):
        assert lock.running() == []
    ctl.send_signal(signal.SIGCONT)
    assert ctl.wait(TIMEOUT_S) == 1
    assert "not kept alive in time" in lock.errors()


def test_program_run_under_lock_ends_when_node_stops_responding(lock: Lock, node: NodeProcess) -> None:
    ctl = lock.start(f"trap '' TERM; {SLEEPER} | {SLEEPER}", 2, ttl="6s")
    os.kill(node.pid, signal.SIGSTOP)
    try:
        assert ctl.wait(TIMEOUT_S) == 1
    finally:
        os.kill(node.pid, signal.SIGCONT)
    assert lock.running() == []
    assert "not kept alive in time" in lock.errors()


@pytest.mark.nightly
def test_program_run_under_lock_can_outlast_ttl_while_lease_is_renewed(lock: Lock) -> None:
    assert lock.start("sleep 7; exit 7", 0, ttl="6s").wait(TIMEOUT_S) == 7


@pytest.mark.parametrize("ttl", [1, 10, 3600])
def test_program_run_under_lock_gets_sigterm_and_sigkill_before_lease_expires(ttl: float) -> None:
    terminate, kill = deadlines_of(10_000, ttl)
    assert 10_000 - ttl / 3 < terminate < kill < 10_000
    assert kill - terminate <= GRACE_SECONDS


def test_program_run_under_lock_ends_before_lock_is_released_if_cli_is_killed(lock: Lock) -> None:
    lock.start(FAMILY, 6, ttl="10m").kill()
    until(lambda: not lock.running(), "the end of the job")
    assert lock.is_held()


def test_program_run_under_lock_ends_if_its_supervisor_process_is_killed(lock: Lock) -> None:
    ctl = lock.start(f"echo $PPID >>pids\n{FAMILY}", 7)
    os.kill(lock.pids()[0], signal.SIGKILL)
    assert ctl.wait(TIMEOUT_S) == 1
    assert (lock.running(), lock.is_held()) == ([], False)


@pytest.mark.nightly
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_signal_to_cli_ends_shell_run_under_lock_and_its_children(lock: Lock, number: int) -> None:
    ctl = lock.start(f"{SLEEPER} | {SLEEPER}", 2)
    ctl.send_signal(number)
    assert ctl.wait(TIMEOUT_S) == 128 + number
    assert (lock.running(), lock.is_held()) == ([], False)


RECORDER = """
import os, signal
signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
print(os.getpid(), file=open("pids", "a"), flush=True)
while (number := signal.sigwait(signal.valid_signals())) != signal.SIGPROF:
    print(int(number), file=open("signals", "a"), flush=True)
"""
"""Notes each signal that it gets, until SIGPROF."""


@pytest.mark.nightly
@pytest.mark.parametrize("receivers", ["ctl", "group", "group without the command", "all"])
def test_program_run_under_lock_gets_each_signal_once_and_keeps_the_lock(lock: Lock, receivers: str) -> None:
    leaving = "" if receivers in ("ctl", "group") else "import os; os.setpgid(0, 0)"
    command = shlex.join([sys.executable, "-c", leaving + RECORDER])
    ctl = lock.start(f"echo $PPID >>pids; exec {command}", 2)
    record = lock.folder / "signals"
    record.touch()
    numbers = [signal.SIGTERM, signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGUSR1, signal.SIGALRM]
    for count, number in enumerate(numbers, 1):
        if receivers == "ctl":
            ctl.send_signal(number)
        else:
            os.killpg(ctl.pid, number)
        for pid in lock.pids() if receivers == "all" else ():
            os.kill(pid, number)
        until(lambda count=count: len(record.read_text().split()) >= count, f"the arrival of {number!r}")
    assert lock.is_held()
    # It is forwarded after all others, and has the highest number, so the command takes it last.
    ctl.send_signal(signal.SIGPROF)
    assert ctl.wait(TIMEOUT_S) == 0
    assert [*map(int, record.read_text().split())] == numbers


@pytest.mark.nightly
@pytest.mark.parametrize(("number", "code"), [(signal.SIGINT, -signal.SIGINT), (signal.SIGTERM, 143)])
def test_cli_that_waits_for_the_lock_ends_like_a_command_that_got_the_signal(
    lock: Lock, number: int, code: int
) -> None:
    with lock.client.lock(lock.name, ttl=600):
        ctl = lock.start("echo $$ >>pids", 0)
        until(lambda: lock.client.get_lock(lock.name).waiting, "the wait for the lock")
        ctl.send_signal(number)
        assert ctl.wait(TIMEOUT_S) == code
    assert lock.pids() == []


@pytest.mark.nightly
def test_program_run_under_lock_may_lack_a_shebang_and_inherits_only_the_open_files_of_cli(lock: Lock) -> None:
    command = [*lock.command("ls /proc/$$/fd >open; cat <&7")[:-2], "./job.sh"]
    (lock.folder / "job.sh").chmod(0o700)
    outcomes = []
    for line in ("./job.sh", shlex.join(command)):
        ran = subprocess.run(["sh", "-c", f"{line} 7<job.sh"], cwd=lock.folder, capture_output=True, timeout=TIMEOUT_S)
        outcomes.append((ran.returncode, ran.stdout, ran.stderr, (lock.folder / "open").read_text()))
    assert outcomes[1] == outcomes[0]


@pytest.mark.nightly
def test_environment_variable_with_lock_token_is_not_rejected_as_unknown_setting() -> None:
    load_config({}, {TOKEN_VARIABLE: "7"}, None)
    with pytest.raises(ConfigError):
        load_config({}, {f"{TOKEN_VARIABLE}S": "7"}, None)


@pytest.mark.nightly
def test_program_run_under_lock_ignores_sighup_with_nohup(lock: Lock) -> None:
    assert lock.start("kill -HUP $$; exit 7", 0, before=("nohup",)).wait(TIMEOUT_S) == 7


@pytest.mark.nightly
def test_cli_ends_leftover_children_of_program_run_under_lock_except_daemons(lock: Lock) -> None:
    script = f"""
        setsid {SLEEPER} &
        until [ -s pids ]; do sleep 0.05; done
        {SLEEPER} &
        until [ $(wc -l <pids) = 2 ]; do sleep 0.05; done
        exit 7
    """
    assert lock.start(script, 2).wait(TIMEOUT_S) == 7
    assert (lock.running(), lock.is_held()) == (lock.pids()[:1], False)
    assert "ended 1 process that sh had left running" in lock.errors()


class Shell:
    """An interactive bash on a pty."""

    def __init__(self, lock: Lock) -> None:
        self._terminal, other_end = os.openpty()
        self._unread = ""
        command = ["setsid", "--ctty", *DEFAULT_SIGNALS, "bash", "--norc", "--noediting", "+o", "history", "-i"]
        bash = subprocess.Popen(command, cwd=lock.folder, stdin=other_end, stdout=other_end, stderr=other_end)
        os.close(other_end)
        lock.cleanup.enter_context(bash)
        lock.cleanup.callback(bash.kill)
        lock.cleanup.callback(self.hang_up)

    def type(self, text: str) -> None:
        os.write(self._terminal, text.encode())

    def expect(self, text: str) -> None:
        def is_shown() -> bool:
            while wait([self._terminal], 0):
                self._unread += os.read(self._terminal, 4096).decode()
            return text in self._unread

        until(is_shown, lambda: f"{text!r} in {self._unread!r}")
        self._unread = self._unread.partition(text)[2]

    def hang_up(self) -> None:
        if self._terminal >= 0:
            os.close(self._terminal)
            self._terminal = -1


def in_script(line: str) -> str:
    return shlex.join(["bash", "-c", f"{line}; exit 0"])


ECHO = 'echo $$ >>pids; while read -r line </dev/tty; do echo "got $line"; done'
WAYS: dict[str, Callable[[str], str]] = {
    "alone": str,
    "in a pipeline": lambda line: f"echo | {line}",
    "in a script": in_script,
    "in the background": lambda line: f"{line} &",
}


@pytest.mark.nightly
@pytest.mark.parametrize("way", WAYS)
def test_terminal_input_ctrl_z_and_ctrl_c_reach_program_run_under_lock(lock: Lock, way: str) -> None:
    shell = Shell(lock)
    shell.type("set -b\n" + WAYS[way](shlex.join(lock.command(ECHO))) + "\n")
    until(lock.pids, "the start of the job")
    if way == "in the background":
        shell.expect("Stopped")  # because it reads the terminal
        shell.type("fg\n")
    shell.type("one\n")
    shell.expect("got one")
    shell.type("\x1a")
    shell.expect("Stopped")
    until(lambda: state_of(lock.pids()[0]) == "T", "a stopped job")
    shell.type("fg\ntwo\n")
    shell.expect("got two")
    shell.type("\x03")
    until(lambda: not lock.running() and not lock.is_held(), "the release of the lock")
    shell.type("echo code $?\n")
    shell.expect("code 130")


@pytest.mark.nightly
def test_ctrl_c_ends_program_run_under_lock_that_has_made_its_own_process_group(lock: Lock) -> None:
    shell = Shell(lock)
    shell.type(shlex.join(lock.command(f"exec timeout 600 {SLEEPER}")) + "\n")
    until(lock.pids, "the start of the job")
    shell.type("\x03")
    until(lambda: not lock.running() and not lock.is_held(), "the release of the lock")
    shell.type("echo code $?\n")
    shell.expect("code 130")


@pytest.mark.nightly
def test_cli_passes_piped_stdin_to_program_run_under_lock(lock: Lock) -> None:
    command = lock.command("tr a-z A-Z; yes | head -1")
    ran = subprocess.run(command, cwd=lock.folder, input="abc\n", capture_output=True, text=True, timeout=TIMEOUT_S)
    assert (ran.returncode, ran.stdout, ran.stderr) == (0, "ABC\ny\n", "")


def test_suspended_program_run_under_lock_is_ended_when_its_lease_runs_out(lock: Lock) -> None:
    shell = Shell(lock)
    shell.type(shlex.join(lock.command(f"{SLEEPER} | {SLEEPER}", ttl="6s")) + "\n")
    until(lambda: len(lock.pids()) == 2, "the start of the job")
    shell.type("\x1a")
    shell.expect("Stopped")
    until(lambda: not lock.running(), "the end of the job")
    shell.type("fg; echo code $?\n")
    shell.expect("not kept alive in time")
    shell.expect("code 1\r")


@pytest.mark.nightly
def test_closing_terminal_ends_program_run_under_lock_and_releases_lock(lock: Lock) -> None:
    shell = Shell(lock)
    shell.type(shlex.join(lock.command(f"nohup {SLEEPER} | {SLEEPER}", ttl="10m")) + "\n")
    until(lambda: len(lock.pids()) == 2, "the start of the job")
    shell.hang_up()
    until(lambda: not lock.is_held(), "the release of the lock")
    assert lock.running() == []
