"""`raftcoord lock run`: the command runs only while the lock is held."""

from __future__ import annotations

import os
import select
import shlex
import signal
import subprocess
import sys
import time
import zipfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from raftcoord.cli.lock_run import child_process
from raftcoord.cli.lock_run.descendants import Descendants
from raftcoord.cli.lock_run.terminal import JobControl
from raftcoord.cli.lock_run.watchdog import Watchdog
from raftcoord.client import Client
from raftcoord.client.runtime.clock import now
from raftcoord.local.processes import Identity, birth
from tests.cli.shell import CTRL_C, CTRL_Z, Shell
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
from raftcoord.cli import main
from raftcoord.cli.lock_run import child_process  # import before Popen is replaced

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
from raftcoord.cli.lock_run import child_process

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


@pytest.fixture
def shell(here: InspectedCluster) -> Iterator[Shell]:
    with closing(Shell(ROOT, RAFTCOORD_NODES=here.address)) as made:
        yield made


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
    shell.type(CTRL_Z)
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
OWN_GROUP = "import os, time; os.setpgid(0, 0); print(os.getpid(), flush=True); time.sleep(600)"
SCRIPTS = {
    "child": f"timeout 600 {STEP}; :",
    "child without environment": f"env -i timeout 600 {STEP}; :",
    "orphan": f"({sys.executable} -c {shlex.quote(OWN_GROUP)} &); read line",
}
"""Scripts whose step runs in a process group of its own, and prints its id."""


@contextmanager
def running_step(
    here: InspectedCluster, script: str, ttl: int = 6, program: list[str] = MAIN
) -> Iterator[tuple[subprocess.Popen[bytes], Identity]]:
    """Provide `lock run` with a script, and the process whose id the script prints."""
    words = ["lock", "run", "a", f"--ttl={ttl}", "--nodes", here.address, "sh", "-c", script]
    pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([*program, *words], **pipes) as process:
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


NOTING = """
import sys
from raftcoord.cli import main
from raftcoord.cli.lock_run.watchdog import Watchdog

def update(self, deadline, descendants):
    send(self, deadline, descendants)
    print(*(one.pid for one in descendants.noted), file=sys.stderr, flush=True)

send, Watchdog.update = Watchdog.update, update
main()
"""
"""`raftcoord`, which prints the descendants that it has noted and told the watchdog of."""


@pytest.mark.usefixtures("macos")
@pytest.mark.parametrize("end", ["exit", "SIGKILL"])
def test_an_orphan_whose_environment_macos_hides_ends_with_the_command(
    here: InspectedCluster, end: str
) -> None:
    script = f"(timeout 600 {STEP} & read line); echo orphaned; read line"
    words = ["lock", "run", "a", "--nodes", here.address, "sh", "-c", script]
    pipes: dict[str, Any] = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen([sys.executable, "-c", NOTING, *words], bufsize=0, **pipes) as process:
        assert process.stdin
        assert process.stdout
        assert process.stderr
        step = Identity.of(int(process.stdout.readline()))
        try:
            noted = process.stderr.readline
            wait_for(lambda: b"%d" % step.pid in noted().split(), "the note", WAIT_TIMEOUT)
            process.stdin.write(b"\n")
            assert process.stdout.readline() == b"orphaned\n"
            if end == "exit":
                process.stdin.close()
            else:
                process.kill()
            wait_for(lambda: not step.is_alive(), "the end of the step", WAIT_TIMEOUT)
        finally:
            process.kill()
            step.send(signal.SIGKILL)


@pytest.mark.usefixtures("macos")
def test_macos_shows_no_environment_of_its_own_programs() -> None:
    program = (
        "import os, sys; from raftcoord.cli.lock_run.descendants import _with_variable;"
        " print(_with_variable('PYTHONPATH', [os.getpid(), int(sys.argv[1])]) == {os.getpid()})"
    )
    with subprocess.Popen(["/bin/cat"], stdin=subprocess.PIPE) as cat:
        command = [sys.executable, "-c", program, str(cat.pid)]
        assert subprocess.check_output(command, timeout=WAIT_TIMEOUT) == b"True\n"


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
    shell.type(CTRL_Z)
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


STOPS_FIRST = """
import os, signal
from raftcoord.cli import main
from raftcoord.cli.lock_run import child_process

def start(*arguments):
    process = begin(*arguments)
    os.kill(process.pid, signal.SIGSTOP)
    os.waitid(os.P_PID, process.pid, os.WSTOPPED | os.WNOWAIT)
    return process

def watch(process, *_):
    print("continued:", os.waitid(os.P_PID, process.pid, os.WCONTINUED | os.WNOHANG))

begin, child_process._start, child_process._watch = child_process._start, start, watch
main(["lock", "run", "a", "sleep", "60"])
"""


def test_a_command_suspended_before_terminal_setup_stays_suspended(
    shell: Shell, tmp_path: Path
) -> None:
    (tmp_path / "program").write_text(STOPS_FIRST)
    shell.type(f"{sys.executable} - < {tmp_path}/program\n")
    shell.shows("continued: ")
    assert shell.shows("\r") == "None"


JOB = "sh -c 'echo job-$((1 + 1)) $$ $PPID .; exec sleep 600'"


def started_job(shell: Shell, line: str) -> tuple[Identity, Identity]:
    """Type a line that runs JOB, and return the job and its `lock run`."""
    shell.type(f"{line}\n")
    shell.shows("job-2")
    job, parent = map(int, shell.shows(".").split())
    return Identity.of(job), Identity.of(parent)


def is_stopped(process: Identity) -> bool:
    require_linux("the state of a process")
    return "State:\tT" in Path(f"/proc/{process.pid}/status").read_text()


def test_the_command_is_killed_while_lock_run_is_stopped(
    system: None, here: InspectedCluster
) -> None:
    with running_step(here, SCRIPTS["child"], ttl=4) as (process, step):
        process.send_signal(signal.SIGSTOP)
        wait_for(lambda: not step.is_alive(), "the watchdog", WAIT_TIMEOUT)
        process.send_signal(signal.SIGCONT)
        assert process.wait(WAIT_TIMEOUT) == 76


STOPS_AFTER_START = """
import os, signal
from raftcoord.cli import main
from raftcoord.cli.lock_run import child_process

def start(*arguments):
    process = begin(*arguments)
    os.kill(os.getpid(), signal.SIGSTOP)
    return process

begin, child_process._start = child_process._start, start
raise SystemExit(main())
"""


def test_the_command_is_killed_if_lock_run_is_stopped_before_it_knows_the_group(
    system: None, here: InspectedCluster
) -> None:
    program = [sys.executable, "-c", STOPS_AFTER_START]
    with running_step(here, SCRIPTS["child"], ttl=4, program=program) as (process, step):
        wait_for(lambda: not step.is_alive(), "the watchdog", WAIT_TIMEOUT)
        process.send_signal(signal.SIGCONT)
        assert process.wait(WAIT_TIMEOUT) == 76


CONTINUES_TOO_LATE = """
import os, signal
from raftcoord.cli import main
from raftcoord.cli.lock_run import child_process

def watch(process, *_):
    os.kill(process.pid, signal.SIGSTOP)
    os.waitid(os.P_PID, process.pid, os.WSTOPPED | os.WNOWAIT)
    child_process.Watchdog.has_expired = True
    signal.raise_signal(signal.SIGCONT)
    print(os.waitid(os.P_PID, process.pid, os.WCONTINUED | os.WNOHANG))

child_process._watch = watch
main()
"""


def test_lock_run_does_not_continue_a_command_that_the_watchdog_is_killing(
    here: InspectedCluster,
) -> None:
    require_linux("os.waitid")
    words = ["lock", "run", "a", "--nodes", here.address, "sleep", "60"]
    command = [sys.executable, "-c", CONTINUES_TOO_LATE, *words]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=WAIT_TIMEOUT)
    assert done.stdout == "None\n", done.stderr


def suspend_for_a_lease(here: InspectedCluster, process: subprocess.Popen[Any], ttl: int) -> None:
    """Stop `lock run`, and let its lease pass in both real time and cluster time."""
    process.send_signal(signal.SIGSTOP)
    os.waitpid(process.pid, os.WUNTRACED)
    time.sleep(ttl)
    here.advance(ttl + 1)


def test_the_command_is_dead_when_a_rival_gets_the_lock_of_a_stopped_lock_run(
    here: InspectedCluster,
) -> None:
    """Repeats a few times, because a busy machine can delay the watchdog."""

    def overlaps() -> bool:
        with running_step(here, STEP, ttl=4) as (process, step), Client(here.address) as rival:
            suspend_for_a_lease(here, process, ttl=4)
            with rival.lock("a", wait=0):
                return step.is_alive()

    assert not all(overlaps() for _ in range(3))


LAUNCHED = """
import os, subprocess, sys, time
sys.path[:0] = sys.argv[1:]
from raftcoord.cli.lock_run.descendants import Descendants
from raftcoord.cli.lock_run.watchdog import Watchdog

job = subprocess.Popen(["cat"], stdin=subprocess.PIPE, process_group=0)
descendants = Descendants("_NO_SUCH_MARK", os.getsid(0))
descendants.group = job.pid
watchdog = Watchdog("_NO_SUCH_MARK", sys.exit)
while job.poll() is None:
    watchdog.update(0.0, descendants)
    time.sleep(0.01)
watchdog.close()
print(job.returncode)
"""
"""A program that finds its packages through its arguments, and lets the timer kill a job."""


def test_the_watchdog_works_from_a_zip_file_with_a_launchers_path_and_flags(tmp_path: Path) -> None:
    with zipfile.ZipFile(tmp_path / "bundle.zip", "w") as bundle:
        for file in (ROOT / "raftcoord").rglob("*.py"):
            bundle.write(file, file.relative_to(ROOT))
    command = [sys.executable, "-I", "-S", "-c", LAUNCHED, "bundle.zip", *sys.path]
    environment = {**os.environ, "PYTHONHOME": str(tmp_path)}
    output = subprocess.check_output(command, cwd=tmp_path, env=environment, timeout=WAIT_TIMEOUT)
    assert int(output) == -signal.SIGKILL


@pytest.mark.parametrize("interpreter", ["false", "/none/such"])
def test_the_command_runs_with_a_warning_if_the_watchdog_fails(
    here: InspectedCluster, interpreter: str
) -> None:
    program = (
        f"import sys; from raftcoord.cli import main; sys.executable = {interpreter!r}; main()"
    )
    words = ["lock", "run", "a", "--nodes", here.address, "cat"]
    pipes: dict[str, Any] = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen([sys.executable, "-c", program, *words], cwd=ROOT, **pipes) as process:
        assert process.stderr is not None
        assert select.select([process.stderr], [], [], WAIT_TIMEOUT)[0]
        assert b"do not suspend `lock run`" in process.stderr.readline()
        assert process.communicate(b"word", timeout=WAIT_TIMEOUT) == (b"word", b"")
    assert process.returncode == 0


@pytest.mark.parametrize("number", [signal.SIGHUP, signal.SIGTERM])
def test_a_forwarded_signal_ends_a_stopped_command(here: InspectedCluster, number: int) -> None:
    before = signal.signal(signal.SIGHUP, signal.SIG_DFL)  # `nohup pytest` ignores it
    try:
        with running_step(here, "echo $$; kill -STOP $$", ttl=600) as (process, step):
            wait_for(lambda: is_stopped(step), "the command to stop", WAIT_TIMEOUT)
            process.send_signal(number)
            assert process.wait(WAIT_TIMEOUT) == 128 + number
    finally:
        signal.signal(signal.SIGHUP, before)


def test_the_watchdog_waits_for_the_latest_deadline() -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, process_group=0) as process:
        descendants = Descendants("_NO_SUCH_MARK", os.getsid(0))
        descendants.group = process.pid
        with closing(Watchdog("_NO_SUCH_MARK", pytest.fail)) as watchdog:
            watchdog.update(now() + 600, descendants)
            assert not watchdog.has_expired
            deadline = now() + 1
            watchdog.update(deadline, descendants)
            assert process.wait(WAIT_TIMEOUT) == -signal.SIGKILL
            assert now() >= deadline
            watchdog.update(now() + 600, descendants)
            assert watchdog.has_expired, "a late renewal does not undo the kill"


@pytest.mark.parametrize("redirection", ["< /dev/null", "| cat"])
def test_ctrl_z_suspends_a_redirected_job(shell: Shell, redirection: str) -> None:
    job, _ = started_job(shell, f"{RUN} a --ttl 600 -- {JOB} {redirection}")
    shell.type(CTRL_Z)
    shell.shows("Stopped")
    wait_for(lambda: is_stopped(job), "the suspension of the job")
    shell.type("fg\n")
    wait_for(lambda: not is_stopped(job), "the job to continue")


def test_a_job_that_stays_suspended_is_killed_and_fg_reports_the_loss(shell: Shell) -> None:
    job, _ = started_job(shell, f"{RUN} a --ttl 6 -- {JOB}")
    shell.type(CTRL_Z)
    shell.shows("Stopped")
    wait_for(lambda: not job.is_alive(), "the watchdog", WAIT_TIMEOUT)
    shell.type("fg; echo status-$?\n")
    shell.shows("lock a was lost")
    shell.shows("status-76")


def test_a_loss_after_a_suspension_is_explained_once(here: InspectedCluster) -> None:
    with lock_run(here, "--ttl", "4", "--", sys.executable, "-c", SLEEP) as process:
        assert process.stdout is not None
        process.stdout.readline()
        suspend_for_a_lease(here, process, ttl=4)
        process.send_signal(signal.SIGCONT)
        (message,) = process.communicate(timeout=WAIT_TIMEOUT)[1].splitlines()
    assert "was lost (`lock run` was suspended or stalled for longer than --ttl" in message


def test_a_job_that_is_resumed_late_in_its_lease_is_not_terminated(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A lease of 15 s: `fg` comes with 3 s left, and the renewal takes two more checks."""
    checks = iter([(12.0, 3.0), (12.1, 2.9), (12.2, 15.0)])
    grant, process, descendants = Mock(), Mock(returncode=0), Mock()
    grant.lost.is_set.return_value = False
    grant._held.lease.deadline = grant.remaining.return_value = 15.0
    clock = Mock(return_value=0.0)
    monkeypatch.setattr(child_process, "now", clock)

    def wait(_: float) -> None:
        clock.return_value, grant.remaining.return_value = next(checks)

    process.wait = wait
    process.poll.side_effect = [None, None, None, 0]
    assert not child_process._watch(process, descendants, grant, 15, Mock(has_expired=False), None)
    descendants.signal_group.assert_not_called()


def test_pausing_only_the_command_keeps_its_lock_renewed(
    here: InspectedCluster, shell: Shell
) -> None:
    """Only a `lock run` that still runs can learn of a forced release."""
    shell.type(f"{RUN} a --ttl 6 -- sh -c 'read x; echo job-$x $$ .; exec sleep 600'\n2\n")
    shell.shows("job-2")
    job = Identity.of(int(shell.shows(".")))
    job.send(signal.SIGSTOP)
    with Client(here.address) as operator:
        operator._core.request("DELETE", "/v1/locks/a")
    assert "Stopped" not in shell.shows("released by force")


def test_the_watchdogs_sigstop_is_not_taken_for_ctrl_z(monkeypatch: pytest.MonkeyPatch) -> None:
    terminal = Mock()
    terminal.command_witness.received.return_value = set()
    terminal.command_witness.stop_signal.return_value = signal.SIGSTOP
    terminal.pass_foreground.return_value = False
    stopped = signal.SIGSTOP << 8 | 0x7F  # the status from waitpid(2)
    monkeypatch.setattr(os, "waitpid", Mock(return_value=(1, stopped)))
    JobControl(terminal, Mock(), Mock(), may_resume=lambda: False, on_interrupt=Mock()).follow()
    terminal.pass_foreground.assert_not_called()


WAITS_FOR_EXIT = """
import os
from raftcoord.cli import main
from raftcoord.cli.lock_run import child_process

def start(*arguments):
    process = begin(*arguments)
    os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)
    return process

begin, child_process._start = child_process._start, start
main()
"""
"""`raftcoord`, which gets no processor between the start of its command and the end."""


def test_the_command_gets_input_and_keys_from_its_start(shell: Shell, tmp_path: Path) -> None:
    require_linux("the sender of a signal")
    (tmp_path / "program").write_text(WAITS_FOR_EXIT)
    run = f"{sys.executable} {tmp_path}/program lock run a"
    job = "sh -c 'read x; echo got-$x; exec sleep 600'"
    shell.type(f"PS1='status-$? '; for round in 1 2; do {run} {job}; done\nword\n")
    shell.shows("got-word")
    shell.type(CTRL_C)
    shell.shows("status-130")


def test_sigint_for_lock_run_alone_spares_the_calling_script(shell: Shell, tmp_path: Path) -> None:
    """It is no Ctrl-C, so the exit status is 130, which Python would report as -2 after a death."""
    words = shlex.split(f"{RUN} a -- {JOB}")
    (tmp_path / "caller").write_text(f"import subprocess; print('ended', subprocess.call({words}))")
    _, parent = started_job(shell, f"{sys.executable} {tmp_path}/caller")
    parent.send(signal.SIGINT)
    shell.shows("ended 130")


CLEANS_UP = """
trap 'trap - INT; echo cleans; read _ <&3; echo cleaned; exit 130' INT
exec 3<>"$1"; echo job-$((1 + 1)) $$ $PPID .; while :; do sleep 0.02; done
"""
"""A job whose clean-up waits for a line in a named pipe. A second SIGINT would kill it."""
IMPATIENT_CALLER = """
import subprocess, sys

process = subprocess.Popen(sys.argv[1:])
try:
    process.wait()
except KeyboardInterrupt:
    process.kill()
    process.wait()
    print("killed it", file=sys.stderr)
"""


@pytest.fixture
def cleaning_job(tmp_path: Path) -> str:
    (tmp_path / "job").write_text(CLEANS_UP)
    os.mkfifo(tmp_path / "fifo")
    return f"sh {tmp_path}/job {tmp_path}/fifo"


@pytest.mark.parametrize("redirection", ["", "> >(trap '' INT; cat)"], ids=["terminal", "pipe"])
def test_ctrl_c_reaches_the_caller_at_once_and_spares_the_clean_up(
    shell: Shell, tmp_path: Path, cleaning_job: str, redirection: str
) -> None:
    require_linux("the sender of a signal")
    (tmp_path / "caller").write_text(IMPATIENT_CALLER)
    caller = f"{sys.executable} {tmp_path}/caller"
    started_job(shell, f"{caller} {RUN} a --ttl 600 -- {cleaning_job} {redirection}")
    shell.type(CTRL_C)
    shell.shows("killed it")
    (tmp_path / "fifo").write_text("\n")
    shell.shows("cleaned")


KILLS_AND_ASKS = """
import os, subprocess, sys
from cluster.harness.waiting import wait_for

process = subprocess.Popen(sys.argv[1:], stdout=subprocess.PIPE)
process.stdout.readline()
process.kill()
wait_for(lambda: os.tcgetpgrp(0) == os.getpgrp(), "the foreground")
print("got-" + input())
"""


def test_caller_that_kills_lock_run_gets_its_terminal_back(shell: Shell, tmp_path: Path) -> None:
    (tmp_path / "caller").write_text(KILLS_AND_ASKS)
    caller = f"PYTHONPATH={ROOT} {sys.executable} {tmp_path}/caller"
    shell.type(f"{caller} {RUN} a -- sh -c 'echo; exec sleep 600'\nword\n")
    shell.shows("got-word")


def test_clean_up_without_lock_run_ends_long_before_a_long_lease() -> None:
    with subprocess.Popen(["sleep", "600"], process_group=0) as command:
        try:
            descendants = Descendants("_NO_MARK", os.getsid(0))
            descendants.group = command.pid
            with closing(Watchdog("_NO_MARK", print)) as watchdog:
                watchdog.update(now() + 600, descendants)
                watchdog.allow_clean_up(now() + 0.5, descendants)
                for child in watchdog._children:  # as if `lock run` had died
                    os.dup2(child._reader, child._writer)
                assert command.wait(WAIT_TIMEOUT) == -signal.SIGKILL
        finally:
            command.kill()


@pytest.mark.parametrize("finishes", [True, False])
def test_an_interrupted_command_cleans_up_within_its_lease_if_lock_run_is_killed(
    here: InspectedCluster, tmp_path: Path, cleaning_job: str, finishes: bool
) -> None:
    ttl = "600" if finishes else "4"
    with lock_run(here, "--ttl", ttl, "--", *cleaning_job.split()) as process:
        assert process.stdout is not None
        job = Identity.of(int(process.stdout.readline().split()[1]))
        try:
            process.send_signal(signal.SIGINT)
            assert process.stdout.readline() == "cleans\n"
            process.kill()
            process.wait()
            if finishes:
                with Client(here.address) as rival:
                    assert rival.lock("a").try_lock() is None
                assert job.is_alive()
                (tmp_path / "fifo").write_text("\n")
                assert process.stdout.readline() == "cleaned\n"
            wait_for(lambda: not job.is_alive(), "the end of the job", WAIT_TIMEOUT)
        finally:
            job.send(signal.SIGKILL)


INTERRUPTED_THRICE = """
import signal
from raftcoord.cli import main
from raftcoord.cli.lock_run import child_process

def watch(process, descendants, *_):
    descendants.signal_group = lambda number: number == signal.SIGINT and print(time)
    for time in (0.0, 0.1, 0.3):
        child_process.now = lambda: time
        signal.raise_signal(signal.SIGINT)

child_process._watch = watch
main()
"""


def test_a_ctrl_c_that_the_caller_also_forwards_counts_once(here: InspectedCluster) -> None:
    words = ["lock", "run", "a", "--nodes", here.address, "sleep", "60"]
    command = [sys.executable, "-c", INTERRUPTED_THRICE, *words]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=WAIT_TIMEOUT)
    assert done.stdout.split() == ["0.0", "0.3"], done.stderr


@pytest.mark.usefixtures("macos")
def test_sigint_for_the_commands_group_spares_the_calling_script_on_macos(shell: Shell) -> None:
    shell.type(f"sh -c '{RUN} a sh -c \"read x; kill -INT 0\"; echo status-$?'\n\n")
    shell.shows("status-130")


def test_a_command_that_can_never_get_the_terminal_is_ended(shell: Shell) -> None:
    shell.type(f"({RUN} a -- cat /dev/tty &)\n")
    shell.shows("no shell can give it")
