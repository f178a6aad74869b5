"""The command line on a system that lacks what Windows lacks."""

import subprocess
import sys
from pathlib import Path

import pytest

from raftcoord.testing import MemoryCluster
from tests.project.runner import ROOT

WITHOUT_POSIX = f"""
import os, signal, sys

sys.path.insert(0, {str(ROOT)!r})
for name in ("fcntl", "grp", "pwd", "resource", "termios"):
    sys.modules[name] = None
del os.fork, os.register_at_fork, os.geteuid, os.killpg, os.O_CLOEXEC, os.O_DIRECTORY
del signal.SIGHUP, signal.SIGKILL, signal.SIGSTOP, signal.SIGURG
from raftcoord.cli import COMMANDS, main
"""


def run(folder: Path, code: str, *words: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-c", WITHOUT_POSIX + code, *words]
    return subprocess.run(
        command, cwd=folder, capture_output=True, text=True, timeout=60, check=False
    )


@pytest.mark.parametrize(
    "command",
    [
        "serve --dev",
        "local up",
        "recover --force-new-cluster",
        "snapshot restore backup --dev data",
        "snapshot save backup --nodes {}",
        "snapshot show backup",
        "lock run a --nodes {} true",
    ],
)
def test_command_that_needs_posix_says_so(tmp_path: Path, command: str) -> None:
    with MemoryCluster() as cluster:
        done = run(tmp_path, "main()", *command.format(cluster.address).split())
    (line,) = done.stderr.splitlines()
    assert (done.returncode, "WSL" in line) == (1, True)
    assert not list(tmp_path.iterdir())


def test_help_and_client_commands_need_no_posix(tmp_path: Path) -> None:
    code = """
for name in COMMANDS:
    main([name, "--help"], standalone_mode=False)
for words in ("status", "lock ls", "tx ls", "access ls", "budget", "key put k blue", "key get k"):
    main(["--nodes", sys.argv[1], *words.split()], standalone_mode=False)
"""
    with MemoryCluster() as cluster:
        done = run(tmp_path, code, cluster.address)
    assert done.returncode == 0, done.stderr
    assert done.stdout.endswith("blue\n")
