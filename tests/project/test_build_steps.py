"""The steps of `.ci/run` and `.ci/long`: their selection, their output and their exit status."""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from collections import defaultdict

import pytest

from cluster.harness.waiting import PATIENCE, wait_for
from raftcoord.local.processes import Identity
from tests.platforms import require_linux
from tests.project.runner import ROOT

pytestmark = pytest.mark.slow

BURN = "import time\nwhile time.process_time() < 2: pass"
BUILD = f"""
source .ci/steps
timed_steps() {{
    step waiting 4m sh -c 'echo "pid $$"; exec cat gate'
    step passing 4m touch passed
}}
computing_steps() {{
    step failing 4m "{sys.executable}" .ci/reap.py sh -c 'echo FAILED a; printf why >&2; exit 3'
    step hanging 0.1s sleep 600
    step burning 4m "{sys.executable}" .ci/reap.py setsid --fork "{sys.executable}" -c "{BURN}"
}}
main "$@"
"""


@pytest.fixture
def start(tmp_path):
    """Provide a function that starts `BUILD`. Its first step ends when `gate` is written."""
    require_linux("GNU's timeout and tail")
    (tmp_path / ".ci").mkdir()
    for name in "steps", "reap.py":
        shutil.copy(ROOT / ".ci" / name, tmp_path / ".ci")
    (tmp_path / ".ci/install").touch()
    (tmp_path / "build").write_text(BUILD)
    os.mkfifo(tmp_path / "gate")
    builds = []

    def start(*steps):
        command = ["bash", "build", *steps]
        builds.append(subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True))
        return builds[-1]

    yield start
    for build in builds:
        with build:
            build.terminate()


def read_until(process, text):
    return next(line for line in process.stdout if text in line)


def test_a_failure_is_printed_at_once_and_stops_no_other_step(start, tmp_path):
    build = start()
    assert read_until(build, "why") == "failing | why\n"
    read_until(build, "failing: FAILED with exit status 3")
    read_until(build, "burning: passed")
    (tmp_path / "gate").write_text("")
    output = build.stdout.read()
    assert build.wait() == 1
    assert output.endswith("steps: 3 passed, 2 failed\n")
    assert re.findall(r".* \| .*", output.partition("== summary")[2]) == ["failing | FAILED a"]
    seconds = dict(re.findall(r"(\w+): passed .* (\d+) s of processor time", output))
    assert int(seconds["waiting"]) == 0 < int(seconds["burning"])


def test_only_the_named_steps_run(start, tmp_path):
    build = start("passing")
    assert build.stdout.read().endswith("steps: 1 passed, 0 failed\n")
    assert build.wait() == 0
    assert (tmp_path / "passed").exists()


def test_an_unknown_step_is_rejected_with_the_known_names(start, tmp_path):
    build = start("passing", "pass")
    assert "waiting passing failing" in build.stdout.read()
    assert build.wait() == 64
    assert not (tmp_path / "passed").exists()


def test_a_failed_installation_ends_the_build(start, tmp_path):
    (tmp_path / ".ci/install").write_text("false")
    assert start("passing").wait() == 1
    assert not (tmp_path / "passed").exists()


JUST_FORKED = f"""#!{sys.executable}
import os, subprocess, sys
os.setpgid(0, 0)
sys.exit(subprocess.call(sys.argv[3:]))
"""
"""A `timeout` that passes no signal on, like GNU's in the moment after its fork."""


@pytest.mark.parametrize("has_just_forked", [False, True])
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_ends_the_running_step_and_starts_no_other(
    start, tmp_path, number, has_just_forked
):
    if has_just_forked:
        timeout = tmp_path / ".ci/installed/bin/timeout"
        timeout.parent.mkdir(parents=True)
        timeout.write_text(JUST_FORKED)
        timeout.chmod(0o755)
    build = start("waiting", "passing")
    step = Identity.of(int(read_until(build, "pid").split()[-1]))
    build.send_signal(number)
    assert build.wait(PATIENCE) == 130
    wait_for(lambda: not step.is_alive(), "the step to end")
    assert not (tmp_path / "passed").exists()


def test_the_manual_says_when_to_run_each_step_of_the_long_check():
    require_linux("a current bash")
    usage = subprocess.check_output(["bash", ROOT / ".ci/long", "--help"], text=True)
    steps = usage.partition("steps: install ")[2].split()
    page = (ROOT / "docs/internals/contributing.md").read_text()
    assert sorted(re.findall(r"^\| `([\w-]+)` \|", page, re.M)) == sorted(steps) != []


LISTING = """
step() { printf '%q ' "forbid=${RAFTCOORD_FORBID_SKIPS-}" "$@"; echo; }
main() { timed_steps; computing_steps; }
"""


def selections_of_the_build(folder):
    """Return the marker expression of each step that runs `python3 -m tests` on all folders."""
    shutil.copy(ROOT / ".ci/run", folder)
    (folder / "steps").write_text((ROOT / ".ci/steps").read_text() + LISTING)
    variables = {"PATH": os.environ["PATH"], "PYTHON": sys.executable}
    listing = subprocess.check_output(["bash", folder / "run"], env=variables, text=True)
    selections = []
    for line in listing.splitlines():
        assert line.startswith("forbid=1 ")
        _, is_tests, rest = line.partition(" -m tests ")
        arguments = shlex.split(rest)
        if is_tests and not any("tests/" in word or word == "-k" for word in arguments):
            selections.append(arguments[arguments.index("-m") + 1] if arguments else "quick")
    return selections


@pytest.mark.parametrize(
    "marks", ["", "slow", "computing", "basic", "basic computing", "basic quick"]
)
def test_the_build_runs_each_tier_once_and_forbids_skips(marks, tmp_path):
    require_linux("a current bash")
    has_mark = defaultdict(bool, dict.fromkeys(marks.split(), True))
    assert sum(eval(one, {}, has_mark) for one in selections_of_the_build(tmp_path)) == 1


REPORTED = f"""
import subprocess, sys
def test_failing(): assert 1 == 2
def test_waiting():
    open("gate").read()
    global server
    program = {BURN!r} + "\\nprint(flush=True); sys.stdin.read()"
    pipes = dict(stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    server = subprocess.Popen([sys.executable, "-c", "import sys; " + program], **pipes)
    server.stdout.readline()
"""


def test_pytest_prints_a_failure_at_once_and_counts_a_running_child(tmp_path):
    require_linux("/proc")
    os.mkfifo(tmp_path / "gate")
    (tmp_path / "test_two.py").write_text(REPORTED)
    options = "-p tests.project.reports --early-failures --processor-times 1 -n 1 --timeout 120"
    with subprocess.Popen(
        [sys.executable, "-m", "pytest", *options.split()],
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": str(ROOT)},
        stdout=subprocess.PIPE,
        text=True,
    ) as run:
        read_until(run, "assert 1 == 2")
        (tmp_path / "gate").write_text("")
        output = run.stdout.read()
    assert "1 failed, 1 passed" in output
    assert float(re.search(r"([\d.]+) s  test_two.py", output)[1]) >= 1.9
