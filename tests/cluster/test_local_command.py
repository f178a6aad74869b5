"""`raftcoord local`, where it differs from `python3 -m cluster`: folders, hints, exit statuses."""

from __future__ import annotations

import shlex
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from cluster.environment import ROOT
from raftcoord.cli import main
from raftcoord.local.commands.up import PROGRAM
from raftcoord.local.data.folder import create_folder, held
from raftcoord.local.data.layout import ClusterLayout
from raftcoord.local.data.state import State
from tests.cluster.harness import FAKE_PROGRAM, LocalCluster, run_in_process


@pytest.fixture
def project(tmp_path: Path, cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Enter a user's folder. The fixture `cluster` keeps its data in `.cluster` there."""
    folder = tmp_path / "project"
    folder.mkdir()
    cluster.folder = folder / ".cluster"
    monkeypatch.chdir(folder)
    monkeypatch.setenv(PROGRAM, FAKE_PROGRAM)
    return folder


def local(*words: str, code: int = 0) -> Result:
    done = CliRunner().invoke(main, ["local", *words], catch_exceptions=False)
    assert done.exit_code == code, done.output
    return done


def test_hints_work_for_the_program_and_folder_of_the_caller(
    project: Path, cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    (project / "secrets.py").write_text("raise SystemExit('imported from the working directory')")
    started = local("up", "--detach", "--port", str(cluster.port)).output
    assert f"RAFTCOORD_NODES=http://127.0.0.1:{cluster.port}," in started
    assert "`raftcoord local down`" in started
    assert "`raftcoord local status` shows it" in local("up", "--detach", code=1).output
    assert "`raftcoord local resume 2`" in local("pause", "2").output

    data = ("--data", str(cluster.folder))
    in_clone = run_in_process("pause", "2", *data).stdout
    assert f"`python3 -m cluster resume 2 {shlex.join(data)}`" in in_clone
    monkeypatch.chdir(project.parent)
    assert f"`raftcoord local resume 2 {shlex.join(data)}`" in local("pause", "2", *data).output
    local("status", *data, code=1)
    local("down", *data)
    assert cluster.processes() == []


@pytest.mark.parametrize(("command", "code"), [("status", 1), ("logs", 1), ("down", 0)])
def test_in_a_folder_without_a_cluster_it_suggests_the_data_flag(
    project: Path, command: str, code: int
) -> None:
    assert "--data" in local(command, code=code).output
    assert list(project.iterdir()) == []


@pytest.mark.usefixtures("project")
def test_wrong_usage_is_exit_64_and_names_the_value() -> None:
    assert "'x' is not a node" in local("kill", "x", code=64).output
    assert "'70000' is not a port" in local("up", "--port", "70000", code=64).output
    local("kill", code=64)


def test_git_ignores_the_data_folder_and_a_wipe_removes_all_of_it(project: Path) -> None:
    places = ClusterLayout(project / ".cluster")
    create_folder(places)
    with held(places) as folder:
        folder.prepare(State.fresh(3, 8080))
    subprocess.run(["git", "init", "-q"], check=True)
    assert subprocess.check_output(["git", "status", "--short"]) == b""
    local("wipe", "--yes")
    assert not places.folder.exists()


def test_a_folder_with_files_of_the_user_is_not_hidden_from_git(project: Path) -> None:
    (project / "main.py").touch()
    create_folder(ClusterLayout(project))
    assert not (project / ".gitignore").exists()


def test_a_gitignore_that_a_killed_start_left_empty_is_written_again(tmp_path: Path) -> None:
    places = ClusterLayout(tmp_path / "data")
    places.folder.mkdir()
    places.gitignore.touch()
    create_folder(places)
    assert "*" in places.gitignore.read_text().splitlines()


def test_a_reader_that_closes_the_pipe_is_no_error(tmp_path: Path) -> None:
    words = [sys.executable, "-m", "raftcoord", "local", "down", "--data", str(tmp_path)]
    script = f"set -o pipefail; {shlex.join(words)} | true"
    done = subprocess.run(["bash", "-c", script], cwd=ROOT, capture_output=True, timeout=60)
    assert (done.returncode, done.stderr) == (0, b"")
