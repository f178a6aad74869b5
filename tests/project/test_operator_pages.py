"""Follow the operator pages host by host against real nodes, and check the systemd units."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from raftcoord.errors import (
    CannotListen,
    ConfigInvalid,
    DataDamaged,
    DataMissing,
    NodeError,
    NodeTooOld,
)
from raftcoord.server.process import NOT_PERMITTED
from tests.project.hosts import mishaps, procedures
from tests.project.hosts.site import run_isolated
from tests.project.hosts.steps import DOCS
from tests.project.runner import ROOT
from tests.released import V0_8_0, released_build

DEPLOY = DOCS / "deploy"
pytestmark = pytest.mark.timeout(900)


def test_the_procedures_work_host_by_host(tmp_path: Path) -> None:
    run_isolated(procedures.all_procedures, tmp_path)


def test_repeated_installation_keeps_settings_and_never_votes_without_data(tmp_path: Path) -> None:
    run_isolated(mishaps.repeated_installation, tmp_path)


def test_repeated_restore_never_sets_a_member_back(tmp_path: Path) -> None:
    run_isolated(mishaps.repeated_restore, tmp_path)


def test_upgrade_from_0_8_0_loses_no_lock_and_can_be_undone(tmp_path: Path) -> None:
    released_build(V0_8_0)  # skips the test outside a clone
    run_isolated(mishaps.upgrade_from_0_8_0, tmp_path)


def test_the_manual_has_the_unit_that_hosts_get() -> None:
    shipped = ROOT / "raftcoord/cli/deploy/files/raftcoord.service"
    assert (DEPLOY / "raftcoord.service").read_text() == shipped.read_text()


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="there is no systemd")
def test_systemd_units_are_valid(tmp_path: Path) -> None:
    for unit in (*DEPLOY.glob("*.service"), *DEPLOY.glob("*.timer")):
        text = re.sub(r"/opt/\S+/bin/raftcoord", sys.executable, unit.read_text())
        (tmp_path / unit.name).write_text(text)
    command = ["systemd-analyze", "verify", "--man=no", *tmp_path.iterdir()]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stderr) == (0, "")


def test_systemd_restarts_a_node_only_if_that_can_help() -> None:
    text = (DEPLOY / "raftcoord.service").read_text()
    (statuses,) = re.findall(r"^RestartPreventExitStatus=(.*)$", text, re.M)
    final = (DataDamaged, DataMissing, NodeTooOld, ConfigInvalid)
    assert {str(error.exit_code) for error in final} | {"64", str(NOT_PERMITTED)} == {
        *statuses.split()
    }
    # A restart can fix a crash, a busy port or a disk error.
    assert not {NodeError.exit_code, CannotListen.exit_code} & {*map(int, statuses.split())}
