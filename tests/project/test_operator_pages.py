"""Follow the operator pages host by host against real nodes, and check the systemd units."""

from __future__ import annotations

import os
import re
import shutil
import stat
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
import yaml

from cluster.harness.waiting import wait_for
from raftcoord.client import Client
from raftcoord.errors import (
    CannotListen,
    ConfigInvalid,
    DataDamaged,
    DataMissing,
    NodeError,
    NodeTooOld,
)
from raftcoord.server.app import ALL
from raftcoord.server.process import NOT_PERMITTED
from tests.cli.backups.files import write_backup
from tests.project.hosts.site import Site
from tests.project.hosts.steps import DOCS, blocks_of
from tests.project.saga_runbook import saga_blocks
from tests.server.handling.access_helpers import ANY_IDENTITY, OPEN, QUERIES, body_of, named

DEPLOY = DOCS / "deploy"
DAY = 86_400


@pytest.mark.timeout(600)
@pytest.mark.skipif(sys.platform != "linux", reason="needs several loopback addresses")
def test_the_procedures_work_host_by_host(tmp_path: Path) -> None:
    """The procedures share one cluster, because starting nodes takes most of the time."""
    pytest.importorskip("cryptography")
    with closing(Site(tmp_path)) as site:
        for heading in ("Install", "Configure", "Start"):
            site.follow("operate/deploy.md", heading)
        for heading in ("Access control", "Two teams", "Client certificates", "Audit log"):
            site.follow("operate/security.md", heading)
        run_program_of_two_teams(site)
        with site.client() as client:
            client.keys.put("before-backup", 1)
            client.ring("tenants").configure(partitions=4)
        site.follow("operate/runbooks.md", "Repair a poller")
        schedule_backups(site)
        for pattern in ("secret", "*.credential", "backup.env"):
            modes = {stat.S_IMODE(file.stat().st_mode) for file in site.files.glob(pattern)}
            assert modes == {0o600}, pattern
        site.hosts["workstation"].run(
            "RAFTCOORD_CREDENTIAL= raftcoord cluster can-stop --wait 1m", site.files
        )
        site.follow("operate/runbooks.md", "Restart a node")
        site.follow("operate/upgrades.md", "Upgrade")
        site.settle()
        site.follow("operate/runbooks.md", "Replace lost or damaged data")
        change_secret(site)
        restore(site)
        expect_changed_configuration(site)  # all nodes have restarted by now
        recover(site)
    for page in ("deploy.md", "runbooks.md", "security.md", "upgrades.md"):
        blocks = blocks_of(f"operate/{page}") - saga_blocks()
        assert blocks <= site.followed, f"{page} has code that did not run"


def run_program_of_two_teams(site: Site) -> None:
    section = (DOCS / "operate/security.md").read_text().partition("### Two teams")[2]
    program = section.partition("```python\n")[2].partition("```")[0]
    environment = os.environ | site.hosts["workstation"].shell
    command = [sys.executable, "-c", program]
    output = subprocess.check_output(command, cwd=site.files, env=environment, timeout=120)
    assert output == b"search cannot see billing's transaction\n"


def schedule_backups(site: Site) -> None:
    """Run the systemd service and the CronJob, and leave the former's backup as orders.snap."""
    host = site.hosts["backup"]
    folder = host.root / "var/lib/raftcoord-backups"
    site.follow("operate/deploy.md", "Install", "backup")
    add_old_backups(folder)
    site.follow("operate/runbooks.md", "Schedule backups")
    shutil.copy(new_backup_in(folder), site.files / "orders.snap")
    assert backup_ages(site)[0] < DAY, "the cluster must have recorded the backup"

    lines = (host.root / "etc/raftcoord/backup.env").read_text().split()
    host.shell = dict(line.split("=", 1) for line in lines)
    host.shell["RAFTCOORD_CA"] = str(site.files / "ca.pem")
    _, job = yaml.safe_load_all((DEPLOY / "kubernetes/backup.yaml").read_text())
    (container,) = job["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"]
    add_old_backups(host.root / "volume")
    host.run(container["command"][-1], host.root / "volume")
    new_backup_in(host.root / "volume")
    expect_only_backups_allowed(site, host.shell["RAFTCOORD_CREDENTIAL"])


def expect_only_backups_allowed(site: Site, credential: str) -> None:
    """Try every other route that a rule can allow. A session needs none, and has one owner."""
    with site.client() as admin:  # a release through an ended session gets 409 without a rule
        session = admin._core.request("POST", "/v1/sessions", {"ttl": 600}).value["id"]
    for route in ALL:
        is_exempt = route.path in OPEN or named(route) in ANY_IDENTITY
        if is_exempt or route.path.startswith(("/v1/snapshot", "/v1/sessions/")):
            continue
        query = QUERIES.get(route.path, "") if route.method == "GET" else ""
        target = re.sub(r"{\w+}", "1", route.path) + query
        body = body_of(route)
        if body and "session" in body:
            body = {**body, "session": session}
        status, text = request(site, credential, route.method, target, body)
        assert status == 403, f"{named(route)}: {text}"


def add_old_backups(folder: Path) -> None:
    folder.mkdir()
    for days in (4, 5, 6, 8):
        write_backup(folder / f"{days}-days.snap", days_old=days)


def new_backup_in(folder: Path) -> Path:
    """Check that the folder keeps a week of backups, and return the private one that was added."""
    new, *kept = sorted(folder.iterdir())
    assert [file.name for file in kept] == ["4-days.snap", "5-days.snap", "6-days.snap"]
    assert stat.S_IMODE(new.stat().st_mode) == 0o600
    assert re.fullmatch(r"\d{8}T\d{6}Z\.snap", new.name)
    return new


def request(
    site: Site, credential: str, method: str, path: str, body: object = None
) -> tuple[int, str]:
    """Return the status and body of n1's response."""
    address = f"{site.hosts['n1'].address}:{site.port}"
    status, content = site.connect(credential).request(method, address, path, body, timeout=60)
    return status, content.decode()


def backup_ages(site: Site) -> tuple[float, float]:
    """Return the age and the maximum age that the alert on backups compares."""
    credential = site.hosts["workstation"].shell["RAFTCOORD_CREDENTIAL"]
    _, text = request(site, credential, "GET", "/metrics")
    age, maximum = re.findall(r"^raftcoord_backup_(?:max_)?age_seconds (.*)", text, re.M)
    return float(age), float(maximum)


def expect_changed_configuration(site: Site) -> None:
    """Check the settings that the pages added for backups, client certificates and the audit."""
    age, maximum = backup_ages(site)
    assert age < maximum
    nodes = site.hosts["workstation"].shell["RAFTCOORD_NODES"]
    ca, cert, key = (site.files / name for name in ("ca.pem", "worker-1.pem", "worker-1.key"))
    with Client(nodes, ca=ca, cert=cert, key=key) as client, client.lock("orders/7", ttl=60):
        pass
    logs = list(site.folder.glob("n?/var/log/raftcoord/audit.log"))
    wait_for(lambda: any("worker-1" in log.read_text() for log in logs), "a line in an audit log")


def operator_credential(site: Site) -> str:
    command = "raftcoord access operator --config /etc/raftcoord/node.toml > operator"
    site.hosts["n1"].run(command, site.files)
    return (site.files / "operator").read_text().strip()


def is_accepted(site: Site, credential: str) -> bool:
    status, text = request(site, credential.strip(), "GET", "/v1/access")
    assert status in (200, 401), text
    return status == 200


def change_secret(site: Site) -> None:
    old = operator_credential(site)
    assert is_accepted(site, old)
    with site.client() as client, client.lock("a", ttl=600):  # raises if the lock is lost
        site.follow("operate/security.md", "Change the secret")
    assert not is_accepted(site, old)
    assert is_accepted(site, operator_credential(site))


def restore(site: Site) -> None:
    with site.client() as client, client.lock("a", ttl=60) as old:
        client.keys.put("after-backup", 1)
    rotated = site.files / "worker-1.credential"
    site.hosts["workstation"].run(
        f"raftcoord access credential worker-1 > {rotated.name}", site.files
    )
    site.follow("operate/runbooks.md", "Restore a backup")
    site.settle()
    assert not is_accepted(site, rotated.read_text())
    site.follow("operate/runbooks.md", "After a restore")
    assert is_accepted(site, rotated.read_text())
    expect_state(site, {"before-backup"}, old.token)


def recover(site: Site) -> None:
    with site.client() as client, client.lock("a", ttl=60) as old:
        client.keys.put("before-loss", 1)
    credential = site.hosts["workstation"].shell["RAFTCOORD_CREDENTIAL"]
    assert request(site, credential, "GET", "/v1/keys/before-loss")[0] == 200  # n1 has it now
    for name in ("n2", "n3"):
        site.lose(name)
        site.follow("operate/deploy.md", "Install", name)
        site.follow("operate/deploy.md", "Configure", name)
    site.follow("operate/runbooks.md", "Recover from a lost majority")
    site.settle()
    expect_state(site, {"before-backup", "before-loss"}, old.token)


def expect_state(site: Site, keys: set[str], old_token: int) -> None:
    with site.client() as client, client.lock("a", ttl=60) as grant:
        assert grant.token > old_token
        assert {entry.key for entry in client.keys.list("")} == keys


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
