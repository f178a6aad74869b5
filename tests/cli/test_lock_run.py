"""`raftcoord lock run`: the command runs only while the lock is held."""

from __future__ import annotations

import os
import pty
import select
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from raftcoord.cli.child_process import _Terminal
from raftcoord.client import Client
from raftcoord.local.processes import Identity, birth
from tests.client.harness import WAIT_TIMEOUT, InspectedCluster
from tests.cluster.harness import wait_for
from tests.platforms import require_linux
from tests.project.runner import ROOT

MAIN = [sys.executable, "-m", "raftcoord"]
SLEEP = "import time; print('runs', flush=True); time.sleep(60)"
STUBBORN = """
import signal, time
signal.signal(signal.SIGTERM, signal.SIG_IGN)
while True:
    print(time.monotonic(), flush=True)
    time.sleep(0.02)
"""
EXITS_ON_SIGNAL = """
import signal, sys, time
signal.signal(signal.SIGUSR1, lambda *_: sys.exit(9))
print('runs', flush=True)
for _ in range(1200):
    time.sleep(0.05)
"""
"""Sleeps in short steps: a signal just before a system call is handled only after the call."""


@pytest.fixture
def here() -> Iterator[InspectedCluster]:
    with InspectedCluster() as opened:
        yield opened


@pytest.fixture(params=["Linux", "macOS"])
def system(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run a test as on each system: `lock run` reads /proc on one, and asks `ps` on the other."""
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    if request.param == "macOS":
        request.getfixturevalue("macos")


def lock_run(here: InspectedCluster, *words: str) -> subprocess.Popen[str]:
    """Start `lock run a` with further arguments."""
    return subprocess.Popen(
        [sys.executable, "-m", "raftcoord", "lock", "run", "a", "--nodes", here.address, *words],
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def test_the_command_gets_its_token_and_sets_the_exit_status(here: InspectedCluster) -> None:
    code = "import os, sys; print(os.environ['RAFTCOORD_LOCK'], os.environ['RAFTCOORD_TOKEN'])"
    with lock_run(here, "--", sys.executable, "-c", f"{code}; sys.exit(5)") as process:
        assert process.communicate(timeout=WAIT_TIMEOUT)[0] == "a 1\n"
    assert process.returncode == 5
    assert here.holders("a") == []


def test_signals_are_passed_on(here: InspectedCluster) -> None:
    with lock_run(here, "--", sys.executable, "-c", EXITS_ON_SIGNAL) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "runs\n"
        process.send_signal(signal.SIGUSR1)
        assert process.wait(WAIT_TIMEOUT) == 9


STOPPED_AT_ONCE = """
import os, signal, subprocess, sys
from raftcoord.cli import child_process, main  # import before Popen is replaced

def start(command, **how):
    process = begin(command, **how)
    if command[0] == "sleep":
        os.kill(os.getpid(), signal.SIGTERM)
        os.getpid()
    return process

begin, subprocess.Popen = subprocess.Popen, start
main(["lock", "run", "a", "--nodes", sys.argv[1], "--", "sleep", "60"])
"""


def test_a_signal_that_comes_as_the_command_begins_is_passed_on(here: InspectedCluster) -> None:
    """Otherwise the lock would be released while the command keeps running."""
    command = [sys.executable, "-c", STOPPED_AT_ONCE, here.address]
    done = subprocess.run(command, cwd=ROOT, timeout=WAIT_TIMEOUT, check=False)
    assert done.returncode == 128 + signal.SIGTERM


def test_ignored_signals_stay_ignored(here: InspectedCluster) -> None:
    """`nohup` and background jobs of shell scripts rely on this."""
    words = ["lock", "run", "a", "--nodes", here.address, "--", "sh", "-c", "echo runs; read line"]
    process = subprocess.Popen(
        ["sh", "-c", 'trap "" HUP INT QUIT; exec "$@"', "", *MAIN, *words],
        cwd=ROOT,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    with process:
        assert process.stdout is not None
        assert process.stdout.readline() == "runs\n"
        for number in (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT):
            process.send_signal(number)
        process.communicate("", timeout=WAIT_TIMEOUT)  # the command exits at end of input
    assert process.returncode == 1, "the status of `read` at the end of its input"


@pytest.mark.parametrize("closed", ["<&-", "<&- >&- 2>&-"])
def test_the_command_runs_whole_if_standard_streams_are_closed(
    here: InspectedCluster, closed: str, tmp_path: Path
) -> None:
    job = f"sleep 0.3; echo discarded; touch {tmp_path}/done"
    words = ["lock", "run", "a", "--nodes", here.address, "--", "sh", "-c", job]
    command = ["sh", "-c", f'exec "$@" {closed}', "", *MAIN, *words]
    done = subprocess.run(command, cwd=ROOT, timeout=WAIT_TIMEOUT, check=False)
    assert done.returncode == 0
    assert (tmp_path / "done").exists()


FAILS = """
import sys
from raftcoord.cli import main
from raftcoord.cli import child_process

def fail(*_):
    raise RuntimeError("a fault in lock run")

child_process._watch = fail
main(["lock", "run", "a", "--nodes", sys.argv[1], "--", "sh", "-c", "echo $$; exec sleep 60"])
"""


def test_a_failure_ends_the_command_before_the_lock_is_released(here: InspectedCluster) -> None:
    command = [sys.executable, "-c", FAILS, here.address]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=WAIT_TIMEOUT)
    assert "a fault in lock run" in done.stderr
    assert not done.stdout or birth(int(done.stdout)) is None
    assert here.holders("a") == []


def test_a_lost_lock_kills_a_command_that_ignores_sigterm(here: InspectedCluster) -> None:
    """Repeats a few times, because a busy machine can miss the deadline."""
    lived = [0.0]
    while not 1 < lived[-1] < 4:
        assert len(lived) < 6, lived
        with lock_run(here, "--ttl", "4", "--", sys.executable, "-c", STUBBORN) as process:
            assert process.stdout is not None
            process.stdout.readline()
            here.stop_leading()
            since = time.monotonic()
            stdout, message = process.communicate(timeout=WAIT_TIMEOUT)
            lived.append(float(stdout.splitlines()[-1]) - since)
        assert process.returncode == 76
        assert "lock a was lost" in message
        here.lead_again()
        here.advance(5)


def test_a_held_lock_reports_its_holder_and_runs_nothing(here: InspectedCluster) -> None:
    with lock_run(here, "--", sys.executable, "-c", SLEEP) as holder:
        assert holder.stdout is not None
        holder.stdout.readline()
        with lock_run(here, "--wait", "0", "--", "true") as late:
            _, message = late.communicate(timeout=WAIT_TIMEOUT)
        assert late.returncode == 75
        assert "lock a is held by" in message
        holder.terminate()
        assert holder.wait(WAIT_TIMEOUT) == 128 + signal.SIGTERM


@pytest.mark.parametrize(
    ("command", "code", "words"),
    [
        ([], 64, "there is no command"),
        (["/none/such"], 127, "cannot be run: No such file"),
        (["/"], 126, "cannot be run: Permission denied"),
    ],
)
def test_an_unrunnable_command_has_its_exit_status(
    here: InspectedCluster, command: list[str], code: int, words: str
) -> None:
    with lock_run(here, "--", *command) as process:
        assert words in process.communicate(timeout=WAIT_TIMEOUT)[1]
    assert process.returncode == code


class Shell:
    """An interactive shell on a terminal of its own."""

    def __init__(self, here: InspectedCluster) -> None:
        pid, self._terminal = pty.fork()
        if pid == 0:
            environment = {**os.environ, "PS1": "$ ", "RAFTCOORD_NODES": here.address}
            os.chdir(ROOT)
            os.execve("/bin/bash", ["bash", "--norc", "--noprofile", "-i"], environment)
        self.pid, self.text = pid, ""

    def type(self, text: str) -> None:
        os.write(self._terminal, text.encode())

    def shows(self, text: str) -> str:
        """Wait for a text, and return the output before it."""
        end = time.monotonic() + WAIT_TIMEOUT
        while text not in self.text:
            readable, _, _ = select.select([self._terminal], [], [], max(end - time.monotonic(), 0))
            assert readable, self.text
            self.text += os.read(self._terminal, 4_096).decode(errors="replace")
        before, _, self.text = self.text.partition(text)
        return before

    def close(self) -> None:
        os.kill(self.pid, signal.SIGHUP)
        os.close(self._terminal)
        os.waitpid(self.pid, 0)


@pytest.fixture
def shell(here: InspectedCluster) -> Iterator[Shell]:
    made = Shell(here)
    yield made
    made.close()


RUN = f"{sys.executable} -m raftcoord lock run"


def test_a_job_in_the_background_leaves_the_terminal_alone(
    here: InspectedCluster, shell: Shell
) -> None:
    shell.type(f"{RUN} a -- sleep 60 &\n")
    here.until(lambda server: len(server.machine.locks.get("a").holders) == 1)
    shell.type("echo still-$((1 + 1))\n")
    shell.shows("still-2")
    shell.type("kill %1; wait; echo gone-$((1 + 1))\n")
    shell.shows("gone-2")


def test_a_job_can_be_stopped_and_goes_on(
    system: None, here: InspectedCluster, shell: Shell
) -> None:
    shell.type(f"{RUN} a --ttl 600 -- sh -c 'read x; echo begun-$x; read x; echo read-$x'\n")
    shell.type("2\n")  # a successful read shows that the command has the terminal
    shell.shows("begun-2")
    shell.type("\x1a")
    shell.shows("Stopped")
    shell.type("echo back-$((1 + 1))\n")
    shell.shows("back-2")
    shell.type("fg\n")
    shell.shows("lock run")
    shell.type("word\n")
    shell.shows("read-word")
    shell.type("echo $?-here\n")
    shell.shows("0-here")


def test_killing_lock_run_kills_the_command(here: InspectedCluster) -> None:
    loop = "trap 'echo $$' USR1; echo runs; while :; do sleep 0.02; done"
    with lock_run(here, "--", "sh", "-c", loop) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "runs\n"
        process.send_signal(signal.SIGUSR1)  # forwarded only after setup is complete
        command = int(process.stdout.readline())
        begun_at = birth(command)
        assert begun_at is not None
        process.kill()
    # The process that reaps orphans may be slow.
    wait_for(lambda: birth(command) != begun_at, "it is gone")


STEP = "sh -c 'echo $$; exec sleep 600 >/dev/null'"
SCRIPTS = {
    "child": f"timeout 600 {STEP}; :",
    "child without environment": f"env -i timeout 600 {STEP}; :",
    "orphan": f"(timeout 600 {STEP} &); read line",
}
"""Scripts whose step runs in a process group of its own, and prints its id."""


@contextmanager
def running_step(
    here: InspectedCluster, script: str
) -> Iterator[tuple[subprocess.Popen[bytes], Identity]]:
    """Provide `lock run` with a script, and the process whose id the script prints."""
    words = ["lock", "run", "a", "--ttl", "6", "--nodes", here.address, "--", "sh", "-c", script]
    pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([*MAIN, *words], **pipes) as process:
        assert process.stdout is not None
        step = Identity.of(int(process.stdout.readline()))
        try:
            assert step.is_alive()
            yield process, step
        finally:
            process.kill()
            step.send(signal.SIGKILL)


@pytest.mark.parametrize(
    ("script", "end"),
    [
        ("child", "forced release"),
        ("child without environment", "SIGTERM"),
        ("orphan", "exit"),
        ("orphan", "SIGKILL"),
    ],
)
def test_a_step_in_another_process_group_ends_with_the_command(
    here: InspectedCluster, system: None, script: str, end: str
) -> None:
    with running_step(here, SCRIPTS[script]) as (process, step):
        if end == "forced release":
            with Client(here.address) as operator:
                operator._core.request("DELETE", "/v1/locks/a")
        elif end == "exit":
            assert process.stdin is not None
            process.stdin.close()
        else:
            process.send_signal(signal.Signals[end])
        process.wait(WAIT_TIMEOUT)
        if end == "SIGKILL":
            wait_for(lambda: not step.is_alive(), "the watchdog")
        assert not step.is_alive()


def test_daemons_and_other_processes_of_the_session_are_spared(
    here: InspectedCluster, system: None
) -> None:
    with (
        subprocess.Popen(["cat"], stdin=subprocess.PIPE, process_group=0) as bystander,
        running_step(here, f"setsid {STEP} & read line") as (process, daemon),
    ):
        process.terminate()
        process.wait(WAIT_TIMEOUT)
        assert daemon.is_alive()
        assert bystander.poll() is None


def test_a_step_in_another_process_group_is_suspended_with_the_job(
    system: None, here: InspectedCluster, shell: Shell
) -> None:
    require_linux("the state of a process")
    script = "timeout 600 sh -c 'echo step-$((1 + 1)) $$ .; exec sleep 600' & read x"
    shell.type(f"{RUN} a --ttl 600 -- sh -c {shlex.quote('read x; ' + script)}\n")
    shell.type("\n")  # a successful read shows that the command has the terminal
    shell.shows("step-2")
    status = Path(f"/proc/{int(shell.shows('.'))}/status")
    shell.type("\x1a")
    shell.shows("Stopped")
    wait_for(lambda: "State:\tT" in status.read_text(), "the suspension of the step")
    shell.type("fg\n")
    wait_for(lambda: "State:\tT" not in status.read_text(), "the step to continue")


def test_a_lock_that_is_taken_by_force_ends_the_command(here: InspectedCluster) -> None:
    with lock_run(here, "--ttl", "2", "--", "sleep", "60") as process:
        here.until(lambda server: len(server.machine.locks.get("a").holders) == 1)
        with Client(here.address) as operator:
            operator._core.request("DELETE", "/v1/locks/a")
        assert "was lost (it was released by force)" in process.communicate(timeout=WAIT_TIMEOUT)[1]
        assert process.returncode == 76


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["a", "echo", "--wait", "5", "x"], "--wait 5 x\n"),
        (["--wait", "3", "a", "--ttl", "9", "echo", "-n", "--", "x"], "-- x"),
        (["a", "--", "echo", "--ttl"], "--ttl\n"),
    ],
)
def test_options_after_the_command_are_passed_to_it(
    here: InspectedCluster, words: list[str], message: str
) -> None:
    command = [sys.executable, "-m", "raftcoord", "lock", "run", "--nodes", here.address, *words]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=WAIT_TIMEOUT)
    assert (done.returncode, done.stdout) == (0, message)


def test_a_command_suspended_before_terminal_setup_stays_suspended() -> None:
    with subprocess.Popen(["sleep", "60"], process_group=0) as process:
        process.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, process.pid, os.WSTOPPED | os.WNOWAIT)
        nothing: Any = None
        with _Terminal(process, nothing, nothing):
            assert os.waitid(os.P_PID, process.pid, os.WCONTINUED | os.WNOHANG) is None
        process.kill()
