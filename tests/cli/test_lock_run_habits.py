"""One list of shell habits, which must work in a terminal under flock(1) and `lock run` alike."""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests import debian
from tests.cli.shell import CTRL_BACKSLASH, CTRL_C, CTRL_D, CTRL_Z, Shell
from tests.client.harness import WAIT_TIMEOUT, InspectedCluster
from tests.cluster.harness import wait_for
from tests.platforms import require_linux
from tests.project.runner import ROOT

FILES = {
    "ask": 'stty -echo </dev/tty; echo Password:; read word </dev/tty; echo "got $word"',
    "echoes": 'while read line; do echo "got $line"; done',
    "waits": "exec cat started - <>fifo",
    "answers": "read _; exec sh waits",
    "started": "runs",
    "loop": 'for round in 1 2; do $LOCK "$@"; echo "round $round"; done',
    "pager": 'read line; echo "page $line"; read key </dev/tty; echo "key $key"; echo >fifo',
    # Like `less`, this pager turns the echo off while `lock run` is still starting.
    "paged": """
        mkfifo ready
        (read _ <ready; $LOCK sh -c 'echo one; read _ <fifo') |
            (stty -echo </dev/tty; echo >ready; sh pager)""",
    "catches": "trap : TTIN TTOU; echo Password: >&2; read word; echo got-$word",
    "descriptors": "for n in {3..40}; do [ -e /dev/fd/$n ] && echo $n; done",
    "foreground": "until read -r _ _ _ _ own _ _ fg _ </proc/$$/stat; [ $own = $fg ]; do :; done",
    # `lock run` sends one SIGCONT before it passes the foreground. That could undo an earlier stop.
    "stops": """
        . ./foreground
        (until grep -q '^State:.T' /proc/$$/status; do :; done; echo halted) & kill -STOP $$""",
    "beside": '$LOCK sh -c "echo runs; read _ <fifo" & read _; read a; echo "got $a"; echo >fifo',
    "pauses": """
        $LOCK sh -c 'exec 3<>fifo; echo runs; read a <&3; echo got-$a' & read _
        kill -TSTP $!; until grep -q '^State:.T' /proc/$!/status; do :; done
        kill -CONT $!; echo word >fifo; wait""",
}
PROMPT = "[status "
"""The start of the shell's prompt, which shows the last exit status."""

HABITS: dict[str, list[tuple[str, str]]] = {
    "process substitution": [("$LOCK cat <(echo got-$((1 + 1)))\n", "got-2")],
    "only the caller's descriptors": [
        ("exec 7<ask; cmp <($LOCK bash descriptors) <(bash descriptors); echo is-$?\n", "is-0"),
    ],
    "script without #!": [("$LOCK ./echoes <started\n", "got runs")],
    "reader closes the pipe": [("$LOCK yes | head -1; echo ${PIPESTATUS[0]}.\n", "141.")],
    "foreground without asking": [("$LOCK sh foreground <started\n", f"{PROMPT}0]")],
    "password with input from a file": [
        ("$LOCK sh ask <started\n", "Password:"),
        ("secret\n", "got secret"),
    ],
    "password in a pipeline": [
        ("echo | $LOCK sh ask | cat\n", "Password:"),
        ("secret\n", "got secret"),
    ],
    "password below a parent that ignores SIGTTIN": [
        ("echo | $LOCK timeout --foreground 600 sh ask\n", "Password:"),
        ("secret\n", "got secret"),
    ],
    "answer with captured output": [
        ("x=$($LOCK sh -c 'read word; echo got-$word'); echo $x\nsecret\n", "got-secret"),
    ],
    "answer to a script without #! with captured output": [
        ("x=$($LOCK ./catches); echo $x\n", "Password:"),
        ("secret\n", "got-secret"),
    ],
    "answer in a script's pipeline to a command that catches SIGTTIN": [
        ("sh -c '$LOCK sh catches | cat'\n", "Password:"),
        ("secret\n", "got-secret"),
    ],
    "script reads after a command that cannot be run": [
        ("sh -c '$LOCK ./absent; read word; echo got-$word'\nsecret\n", "got-secret"),
    ],
    "password under two locks": [
        ("echo | $LOCK $INNER sh ask\n", "Password:"),
        ("secret\n", "got secret"),
    ],
    "password in the background": [
        ("$LOCK sh ask & wait $!\n", f"{PROMPT}150]"),
        ("fg\n", "Password:"),
        ("secret\n", "got secret"),
    ],
    "pager in a script": [
        ("sh paged\n", "page one"),
        ("q\n", "key q"),
        ("", f"{PROMPT}0]"),
    ],
    "password, then a pager": [
        ("$LOCK sh -c 'sh ask >&2; echo one; read _ <fifo' | sh pager\n", "Password:"),
        ("secret\n", "page one"),
        ("q\n", "key q"),
        ("", f"{PROMPT}0]"),
    ],
    "script reads beside its background job": [
        ("sh beside\n", "runs"),
        ("\nword\n", "got word"),
    ],
    "Ctrl-C ends a loop at the prompt": [
        ("set -- sh waits; . loop\n", "runs"),
        (CTRL_C, f"{PROMPT}130]"),
    ],
    "Ctrl-C ends a loop in a script": [("bash loop sh waits\n", "runs"), (CTRL_C, f"{PROMPT}130]")],
    "Ctrl-C ends a loop with redirected input": [
        ("bash loop sh waits <started\n", "runs"),
        (CTRL_C, f"{PROMPT}130]"),
    ],
    "a command that interrupts itself ends no loop": [
        ("bash loop sh -c 'kill -INT $$'\n", "round 2"),
    ],
    "a command that interrupts its group under timeout ends no script": [
        ("sh -c '$LOCK timeout -s INT 1 sleep 600; echo status-$?'\n", "status-124"),
    ],
    "Ctrl-C ends a loop under two locks": [
        ("bash loop $INNER sh answers\n\n", "runs"),
        (CTRL_C, f"{PROMPT}130]"),
    ],
    "Ctrl-C after the command has stopped itself": [
        ("$LOCK sh stops\n", "halted"),
        (CTRL_C, f"{PROMPT}130]"),
    ],
    "Ctrl-backslash ends a loop in a script": [
        ("ulimit -c 0; sh loop sh answers\n\n", "runs"),
        (CTRL_BACKSLASH, f"{PROMPT}131]"),
    ],
    "SIGTSTP and bg for a background job": [
        ("$LOCK sh -c 'exec 3<>fifo; echo runs; read a <&3; echo got-$a' &\n", "runs\r"),
        ("kill -TSTP $!; wait $!\n", f"{PROMPT}148]"),
        ("bg; echo word >fifo\n", "got-word"),
    ],
    "SIGTSTP for a script's background job spares the script": [
        ("sh pauses\n", "runs"),
        ("\n", "got-word"),
    ],
    "no locale": [
        ("env -i PYTHONPATH=$PYTHONPATH $LOCK sh -c 'echo is-${LC_CTYPE-unset}.'\n", "is-unset."),
        ("LC_ALL= LC_CTYPE=C $LOCK sh -c 'echo is-$LC_CTYPE.'\n", "is-C.\r"),
        ("LC_CTYPE=C.UTF-8 $LOCK sh -c 'echo is-$LC_CTYPE.'\n", "is-C.UTF-8."),
    ],
    "ignored SIGCHLD": [("(trap '' CHLD; exec $LOCK sh -c 'exit 3')\n", f"{PROMPT}3]")],
    "Ctrl-Z and fg": [
        ("$LOCK sh echoes\none\n", "got one"),
        (CTRL_Z, f"{PROMPT}148]"),
        ("fg\ntwo\n", "got two"),
        (CTRL_D, f"{PROMPT}0]"),
    ],
    "Ctrl-Z and bg in a pipeline": [
        ("$LOCK sh -c 'exec 3<>fifo; echo runs; read a <&3; echo got-$a' | cat\n", "runs\r"),
        (CTRL_Z, f"{PROMPT}148]"),
        ("bg; echo word >fifo\n", "got-word"),
    ],
    "Ctrl-Z without a shell": [
        ("exec $LOCK sh echoes\none\n", "got one"),
        (CTRL_Z, "^Z"),
        ("two\n", "got two"),
    ],
}
"""The keys to type, each with the output that must follow."""


@pytest.fixture(params=["flock", "lock run"])
def shell(
    request: pytest.FixtureRequest, here: InspectedCluster, tmp_path: Path
) -> Iterator[Shell]:
    """Provide a shell in which $LOCK and $INNER run a command under two different locks."""
    require_linux("flock(1)")
    debian.program(lambda: shutil.which("flock"), "flock", "util-linux")
    program = "flock -o"  # without -o, the command inherits the lock's descriptor
    if request.param == "lock run":
        program = f"{sys.executable} -m raftcoord lock run --ttl 600 --nodes {here.address}"
    for name, text in FILES.items():
        (tmp_path / name).write_text(f"{text}\n")
        (tmp_path / name).chmod(0o755)
    os.mkfifo(tmp_path / "fifo")
    variables = {"LOCK": f"{program} a", "INNER": f"{program} b", "PYTHONPATH": str(ROOT)}
    with closing(Shell(tmp_path, **variables)) as made:
        made.type(f"PS1='{PROMPT}$?] '\n")
        made.shows(f"{PROMPT}0]")
        yield made


@pytest.mark.parametrize("habit", HABITS)
def test_habit(shell: Shell, habit: str) -> None:
    for keys, output in HABITS[habit]:
        shell.type(keys)
        shell.shows(output)
        if keys == CTRL_Z:
            # The prompt appears once flock has stopped. Until its command stops too, a read that
            # the command has begun can take the next key.
            wait_for(lambda: not shell.has_running_process(), "the whole job has stopped")


def test_ctrl_c_ends_a_loop_that_waits_for_the_lock(
    shell: Shell, here: InspectedCluster, tmp_path: Path
) -> None:
    shell.type("$LOCK sh waits &\n")
    shell.shows("runs")
    shell.type("bash loop true\n")

    def is_waiting() -> bool:
        if not (tmp_path / "a").exists():
            return here.queue("a") == 1
        # flock(1) has created the file. proc(5) lists it once for the holder and once per waiter.
        return Path("/proc/locks").read_text().count(f":{(tmp_path / 'a').stat().st_ino} ") == 2

    wait_for(is_waiting, "the second program to wait for the lock", WAIT_TIMEOUT)
    shell.type(CTRL_C)
    assert "round" not in shell.shows(f"{PROMPT}130]")
