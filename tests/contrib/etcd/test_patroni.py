"""Patroni with two PostgreSQL members, while raftcoord's leader is killed or cut off."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from cluster.harness.waiting import wait_for
from tests.contrib.etcd.members import SCOPE, Member
from tests.contrib.etcd.nodes import EtcdNodes, etcd_nodes
from tests.contrib.etcd.observer import Observer
from tests.contrib.etcd.packages import Packages
from tests.contrib.harness.servers import USER, as_server_user

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]
PATIENCE = 120
ATTEMPTS = 3
"""Runs of a patronictl command. Patroni does not retry its write if a node fails, as with etcd."""


class Database:
    """The members east and west, with an operator's actions on them."""

    def __init__(self, folder: Path, patroni: Packages, nodes: EtcdNodes) -> None:
        self.east, self.west = self.members = [
            Member(name, folder, patroni) for name in ("east", "west")
        ]
        self.observer = Observer(self.members)
        self._patroni, self._nodes = patroni, nodes

    def wait_for_primary(self, member: Member) -> None:
        """Wait until a member acknowledges another write."""
        writes = self.observer.acknowledged
        before = len(writes)
        wait_for(
            lambda: len(writes) > before and writes[-1][1] == member.name,
            f"a write on {member.name}",
            PATIENCE,
        )

    def wait_for_roles(self, primary: Member, standby: Member) -> None:
        """Wait until Patroni's key, read through the native API, allows a failover."""

        def are_stored() -> bool:
            address = self._nodes.addresses[self._nodes.leader() or "n1"]
            path = f"/v1/keys/%2Fservice%2F{SCOPE}%2Fsync"
            entry = self._nodes.connect.fetch_json("GET", address, path, timeout=1)
            roles = {"leader": primary.name, "sync_standby": standby.name}
            return entry is not None and roles.items() <= entry["value"].items()

        self.wait_for_primary(primary)
        wait_for(are_stored, f"{standby.name} as the synchronous standby", PATIENCE)

    def patronictl(self, *words: str, confirms: str) -> None:
        """Run a command until its output has the text `confirms`."""
        program = str(self._patroni.folder / "bin" / "patronictl")
        for _ in range(ATTEMPTS):
            done = self._patroni.attempt(program, "-c", str(self.west.config), *words, "--force")
            print(done.stdout)
            if confirms in done.stdout:
                return
        pytest.fail(done.stdout)

    def set_work_mem(self, size: str) -> None:
        """Change a setting of the cluster, and wait until both servers use it."""
        self.patronictl("edit-config", "-p", f"work_mem={size}", confirms="Configuration changed")
        for member in self.members:
            with member.connect() as connection:
                wait_for(
                    lambda: connection.execute("show work_mem").fetchone() == (size,),
                    f"the new setting on {member.name}",
                )

    def switch_over(self, old: Member, new: Member) -> None:
        names = ("--leader", old.name, "--candidate", new.name)
        self.patronictl("switchover", *names, confirms="Successfully switched over")
        self.wait_for_roles(new, old)


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[EtcdNodes]:
    with etcd_nodes(tmp_path, proxied=True) as made:
        yield made


@pytest.fixture
def database(patroni: Packages, nodes: EtcdNodes) -> Iterator[Database]:
    with tempfile.TemporaryDirectory(prefix="pg-") as folder:
        if as_server_user():
            shutil.chown(folder, USER, USER)
        made = Database(Path(folder), patroni, nodes)
        yield made
        made.observer.stop()
        for member in made.members:
            member.crash()
        for log in Path(folder).glob("*.log"):
            print(f"{log.name}:\n{log.read_text()}")


def test_patroni_keeps_one_primary_and_all_writes(database: Database, nodes: EtcdNodes) -> None:
    east, west, observer = database.east, database.west, database.observer
    hosts, leader = list(nodes.addresses.values()), nodes.wait_for_leader

    with nodes.killed(leader()):
        east.start(hosts=hosts)
        database.wait_for_primary(east)
    with nodes.cut_off(leader()):
        west.start(hosts=hosts)
        database.wait_for_roles(east, west)

    for fault, size in ((nodes.killed, "5MB"), (nodes.cut_off, "6MB")):
        with fault(leader()):
            database.set_work_mem(size)
    with nodes.killed(leader()):
        database.switch_over(east, west)
    with nodes.cut_off(leader()):
        database.switch_over(west, east)

    with nodes.killed(leader()):
        east.crash()
        database.wait_for_primary(west)

    # From here on, east reaches only the leader. When that node is cut off, it must stop renewing
    # the lease, so that east steps down before the other nodes let the leader key expire.
    only = leader()
    east.start(hosts=[nodes.addresses[only]], use_proxies=True)
    database.wait_for_roles(west, east)
    database.switch_over(west, east)
    with nodes.cut_off(only):
        database.wait_for_primary(west)
    database.wait_for_roles(west, east)

    observer.stop()
    assert observer.overlaps() == []
    # Each step changed the primary at most once: raftcoord's faults alone demoted no member.
    assert [period.member for period in observer.periods] == ["east", "west"] * 3
    written = {number for number, _ in list(observer.acknowledged)}
    assert written - set(west.column("select id from writes")) == set()
    wait_for(lambda: written <= set(east.column("select id from writes")), "all rows on east")
