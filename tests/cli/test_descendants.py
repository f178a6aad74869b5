"""When `lock run` kills its command, no process of it sees another end and works on."""

import os
import secrets
import signal
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from raftcoord.cli.lock_run.descendants import Descendants
from raftcoord.local.processes import Identity
from tests.cluster.harness import wait_for
from tests.platforms import require_linux

STEP = "sh -c 'echo runs; exec sleep 60'"
SCRIPTS = {
    "shell": f"{STEP}; echo too late",
    "shell with job control": f"set -m; {STEP}; echo too late",
    "reader in another group": "sleep 60 | timeout 60 sh -c 'echo runs; read x; echo too late'",
    "orphaned group": (
        """set -m; sh -c 'trap "echo too late" HUP; echo runs; sleep 60 & wait'; echo too late"""
    ),
}
COPIES = 8
"""Copies of a script that run at once. Signals in an arbitrary order would suit only some."""


def state(process: Identity) -> str:
    """Return the letter for a process's state, such as R for running; Z if it has ended."""
    try:
        return Path(f"/proc/{process.pid}/stat").read_text().rpartition(") ")[2][0]
    except (FileNotFoundError, ProcessLookupError):
        return "Z"


def slowly(send: Callable[[int, int], None], descendants: Descendants) -> Callable[..., None]:
    """Wrap `send` so that all descendants react to each signal before the next one."""

    def send_and_wait(target: int, number: int) -> None:
        send(target, number)
        wait_for(lambda: set(map(state, descendants.noted)) <= set("STZ"), "the reactions")

    return send_and_wait


@pytest.mark.parametrize("script", SCRIPTS)
@pytest.mark.parametrize("knows_group", [True, False])
def test_no_process_reacts_to_the_end_of_another(
    script: str, knows_group: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The watchdog lacks the group if `lock run` is stopped just after it starts the command."""
    require_linux("the state of a process")
    mark = f"_MARK_{secrets.token_hex(8)}"
    descendants = Descendants(mark, os.getsid(0))
    with subprocess.Popen(
        ["sh", "-c", 'bash -c "$0" & ' * COPIES + "wait", SCRIPTS[script]],
        env=os.environ | {mark: "1"},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        process_group=0,
        text=True,
    ) as command:
        try:
            assert [command.stdout.readline() for _ in range(COPIES)] == ["runs\n"] * COPIES
            wait_for(lambda: set(map(state, descendants.search())) == {"S"}, "the start")
            descendants.group = command.pid if knows_group else None
            for name in ("kill", "killpg"):
                monkeypatch.setattr(os, name, slowly(getattr(os, name), descendants))
        finally:
            descendants.kill()
        assert not command.stdout.read()
    assert command.returncode == -signal.SIGKILL
