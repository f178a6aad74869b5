"""The scenario that follows every procedure of the operator pages on one cluster."""

import os
import re
import shutil
import ssl
import stat
import subprocess
import sys
from pathlib import Path

import yaml

from cluster.harness.waiting import wait_for
from raftcoord.client import Client
from raftcoord.server.app import ALL
from tests.cli.backups.files import backdate
from tests.project.hosts.site import NODES, Site
from tests.project.hosts.steps import DOCS, blocks_of, steps_under
from tests.project.saga_runbook import saga_blocks
from tests.server.handling.access_helpers import ANY_IDENTITY, OPEN, QUERIES, body_of, named

DEPLOYMENT, RUNBOOKS = "operate/deploy.md", "operate/runbooks.md"
SECURITY, UPGRADES = "operate/security.md", "operate/upgrades.md"
FROM_EARLIER = "Upgrade from an earlier release"
CERTIFICATES = "operate/certificates.md"
DAY = 86_400


def all_procedures(site: Site) -> None:
    """The procedures share one cluster, because starting nodes takes most of the time."""
    follow_briefly(site, DEPLOYMENT, "Install")
    for heading in ("Access control", "Two teams", "Client certificates", "Audit log"):
        site.follow(SECURITY, heading)
    run_program_of_two_teams(site)
    with site.client() as client:
        client.keys.put("before-backup", 1)
        client.ring("tenants").configure(partitions=4)
    site.follow(RUNBOOKS, "Repair a poller")
    schedule_backups(site)
    for pattern in ("**/secret", "**/*.credential", "**/*.key", "backup.env"):
        modes = {stat.S_IMODE(file.stat().st_mode) for file in site.workstation.home.glob(pattern)}
        assert modes == {0o600}, pattern
    with site.client() as client, client.lock("held", ttl=30):  # raises if the lock is lost
        site.follow(RUNBOOKS, "Add a node")
        site.follow(RUNBOOKS, "Remove a node")
        renew_certificates(site)
        site.follow(RUNBOOKS, "Restart a node")
        site.follow(UPGRADES, "Upgrade")
        site.settle()
        site.follow(RUNBOOKS, "Replace lost or damaged data")
    change_secret(site)
    restore(site)
    expect_changed_configuration(site)  # all nodes have restarted by now
    recover(site)
    # `mishaps.upgrade_from_0_7_0` runs these steps.
    from_earlier = {block for step in steps_under(UPGRADES, FROM_EARLIER) for block in step.blocks}
    for page in (DEPLOYMENT, RUNBOOKS, SECURITY, UPGRADES):
        assert not blocks_of(page) - saga_blocks() - from_earlier - site.followed, (
            f"{page} has code that did not run"
        )


def follow_briefly(site: Site, page: str, heading: str) -> None:
    """Follow a procedure that must need at most a dozen commands, including scp, and no editor."""
    site.commands = site.edits = 0
    site.follow(page, heading)
    assert len(NODES) * 2 < site.commands <= 12, site.commands
    assert site.edits == 0


def run_program_of_two_teams(site: Site) -> None:
    section = (DOCS / SECURITY).read_text().partition("### Two teams")[2]
    program = section.partition("```python\n")[2].partition("```")[0]
    environment = os.environ | site.workstation.variables | {"PYTHONPATH": str(DOCS.parent)}
    command = [sys.executable, "-c", program]
    output = subprocess.check_output(
        command, cwd=site.workstation.home, env=environment, timeout=120
    )
    assert output == b"search cannot see billing's transaction\n"


def schedule_backups(site: Site) -> None:
    """Run the systemd service and the CronJob, and leave the former's backup as orders.snap."""
    host = site["backup"]
    folder = host.root / "var/lib/raftcoord-backups"
    add_old_backups(site, folder)
    site.follow(RUNBOOKS, "Schedule backups")
    shutil.copy(new_backup_in(folder), site.workstation.home / "orders.snap")
    assert backup_ages(site)[0] < DAY, "the cluster must have recorded the backup"

    _, job = yaml.safe_load_all((DOCS / "deploy/kubernetes/backup.yaml").read_text())
    (container,) = job["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"]
    add_old_backups(site, host.home / "volume")
    setup = "set -a; . /etc/raftcoord/backup.env; PATH=$PATH:/opt/raftcoord/bin"
    host.run(f"{setup}\n(cd volume; {container['command'][-1]})")
    new_backup_in(host.home / "volume")
    expect_only_backups_allowed(site, host.variables["RAFTCOORD_CREDENTIAL"])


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
        status, text = site.request(credential, route.method, target, body)
        assert status == 403, f"{named(route)}: {text}"


def add_old_backups(site: Site, folder: Path) -> None:
    folder.mkdir()
    download = site.workstation.home / "old.snap"
    if not download.exists():  # through a pipe, so that the cluster does not record it
        site.workstation.run("raftcoord snapshot save - | cat > old.snap")
    for days in (4, 5, 6, 8):
        backdate(Path(shutil.copy(download, folder / f"{days}-days.snap")), days)


def new_backup_in(folder: Path) -> Path:
    """Check that the folder keeps a week of backups, and return the private one that was added."""
    new, *kept = sorted(folder.iterdir())
    assert [file.name for file in kept] == ["4-days.snap", "5-days.snap", "6-days.snap"]
    assert stat.S_IMODE(new.stat().st_mode) == 0o600
    assert re.fullmatch(r"\d{8}T\d{6}Z\.snap", new.name)
    return new


def backup_ages(site: Site) -> tuple[float, float]:
    """Return the age and the maximum age that the alert on backups compares."""
    _, text = site.request(site.credential(), "GET", "/metrics")
    age, maximum = re.findall(r"^raftcoord_backup_(?:max_)?age_seconds (.*)", text, re.M)
    return float(age), float(maximum)


def expect_changed_configuration(site: Site) -> None:
    """Check the settings that the pages added for backups, client certificates and the audit."""
    age, maximum = backup_ages(site)
    assert age < maximum
    nodes, folder = site.workstation.variables["RAFTCOORD_NODES"], site.workstation.home / "orders"
    ca, cert, key = (folder / name for name in ("ca.pem", "worker-1.pem", "worker-1.key"))
    with Client(nodes, ca=ca, cert=cert, key=key) as client, client.lock("orders/7", ttl=60):
        pass
    logs = [site[name].root / "var/log/raftcoord/audit.log" for name in NODES]
    wait_for(lambda: any("worker-1" in log.read_text() for log in logs), "a line in an audit log")


def operator_credential(site: Site) -> str:
    return site["n1"].run(
        "/opt/raftcoord/bin/raftcoord access operator --config /etc/raftcoord/node.toml"
    )


def is_accepted(site: Site, credential: str) -> bool:
    status, text = site.request(credential.strip(), "GET", "/v1/access")
    assert status in (200, 401), text
    return status == 200


def renew_certificates(site: Site) -> None:
    def presented(name: str) -> str:
        return ssl.get_server_certificate((site[name].address, 8080))

    old = {name: presented(name) for name in NODES}
    site.follow(CERTIFICATES, "Renew the certificates")
    wait_for(lambda: all(presented(name) != old[name] for name in NODES), "the new certificates")


def change_secret(site: Site) -> None:
    old = operator_credential(site)
    assert is_accepted(site, old)
    with site.client() as client, client.lock("a", ttl=600):  # raises if the lock is lost
        site.follow(SECURITY, "Change the secret")
    assert not is_accepted(site, old)
    assert is_accepted(site, operator_credential(site))


def restore(site: Site) -> None:
    with site.client() as client, client.lock("a", ttl=60) as old:
        client.keys.put("after-backup", 1)
    rotated = site.workstation.run("raftcoord access credential worker-1")
    follow_briefly(site, RUNBOOKS, "Restore a backup")
    assert not is_accepted(site, rotated)
    site.follow(RUNBOOKS, "After a restore")
    assert is_accepted(site, (site.workstation.home / "worker-1-new.credential").read_text())
    expect_state(site, {"before-backup"}, old.token)


def recover(site: Site) -> None:
    with site.client() as client, client.lock("a", ttl=60) as old:
        client.keys.put("before-loss", 1)
    assert site.request(site.credential(), "GET", "/v1/keys/before-loss")[0] == 200  # n1 has it now
    site.lose("n2")
    site.lose("n3")
    site.follow(RUNBOOKS, "Recover from a lost majority")
    site.settle()
    expect_state(site, {"before-backup", "before-loss"}, old.token)


def expect_state(site: Site, keys: set[str], old_token: int) -> None:
    with site.client() as client, client.lock("a", ttl=60) as grant:
        assert grant.token > old_token
        assert {entry.key for entry in client.keys.list("")} == keys
