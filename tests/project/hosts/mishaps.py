"""The scenarios in which an operator runs the scripts again, on the wrong host, or after a loss."""

import json

from cluster.harness.waiting import wait_for
from raftcoord import __version__
from tests.project.hosts.host import Host
from tests.project.hosts.procedures import (
    DEPLOYMENT,
    RUNBOOKS,
    UPGRADES,
    expect_state,
    is_accepted,
    operator_credential,
)
from tests.project.hosts.site import NODES, WHEEL, Site
from tests.project.hosts.steps import steps_under
from tests.project.runner import ROOT
from tests.released import V0_8_0, released_build, released_manual


def repeated_installation(site: Site) -> None:
    site.follow(DEPLOYMENT, "Install")
    n1 = site["n1"]
    n1.configure('[log]\nformat = "json"')
    before = n1.node, (n1.root / "etc/raftcoord/node.toml").read_text()
    assert "Keeping /etc/raftcoord/node.toml" in n1.run(f"sh n1/install.sh {WHEEL}")
    site.workstation.run("scp -r orders/hosts/n2 root@10.0.0.1:")
    assert "is not n2" in n1.run("sh n2/install.sh", fails=True)
    assert (n1.node, (n1.root / "etc/raftcoord/node.toml").read_text()) == before
    assert not (n1.root / "etc/raftcoord/n2.key").exists()
    assert not list(site.folder.glob("10.*/**/ca.key"))
    other_secret = "cp -r n1 other; echo 0123456789abcdef > other/etc/secret; sh other/install.sh"
    assert "secret is not the one in this folder" in n1.run(other_secret, fails=True)
    hang_up = '[ "$1" = start ] && kill -HUP $PPID || exec /run/bin/systemctl "$@"'
    (n1.home / "systemctl").write_text(f"#!/bin/sh\n{hang_up}\n")
    n1.run("chmod +x systemctl; PATH=/root:$PATH sh n1/install.sh", fails=True)  # leaves no --auto

    stray = site["n4"]
    site.workstation.run(f"scp -r orders/hosts/n1 {WHEEL} root@10.0.0.4:")
    assert "needs Python 3.11" in stray.run("PYTHON=python3.99 sh n1/install.sh", fails=True)
    expect_unusable_pythons_refused(stray)
    stray.run("echo 1 > /proc/sys/net/ipv4/ip_nonlocal_bind")  # as for keepalived
    assert "is for 10.0.0.1" in stray.run(f"sh n1/install.sh {WHEEL}", fails=True)
    assert not (stray.root / "etc/raftcoord").exists()
    assert "pass the file" in stray.run("FORWARDED=10.0.0.1 sh n1/install.sh", fails=True)

    # Only n1 and n3 have this write. If n3 voted without its data, it would elect n2.
    site["n2"].run("systemctl stop raftcoord")
    with site.client() as client:
        client.keys.put("acknowledged", 1)
    n1.crash()
    site.lose("n3")
    site["n2"].run("systemctl start raftcoord")
    n3 = site["n3"]
    site.workstation.run(f"scp -r orders/hosts/n3 {WHEEL} root@10.0.0.3:")
    assert "pass the file of raftcoord's wheel" in n3.run("sh n3/install.sh", fails=True)
    occupied = f"mkdir /opt/raftcoord; touch /opt/raftcoord/orders.snap; sh n3/install.sh {WHEEL}"
    assert "move them away" in n3.run(occupied, fails=True)
    # A run with another Python has failed in pip.
    n3.run("(cd /opt/raftcoord; mkdir bin; mv orders.snap pyvenv.cfg; ln -s other bin/python)")
    # A hardened host has a strict umask, and a new volume belongs to root.
    n3.run(f"umask 077; mkdir -p /var/lib/raftcoord/lost+found; sh n3/install.sh {WHEEL}")
    wait_for(lambda: "listening at" in n3.journal, "the start of n3", 60)
    assert "n3 joins the cluster" in n3.journal
    assert not (n3.root / "opt/raftcoord/bin/python").is_symlink()
    status = json.loads(site.request("", "GET", "/v1/status", node="n3")[1])
    assert (status["role"], status["leader"]) == ("learner", None), status
    n1.run("systemctl start raftcoord")
    site.workstation.run("raftcoord cluster show --wait 2m")
    expect_state(site, {"acknowledged"}, 0)

    # Without the script, a node must not start on an empty folder: its volume may be missing.
    n3.run("systemctl stop raftcoord; rm -r /var/lib/raftcoord; systemctl start raftcoord")
    wait_for(lambda: n3.node is None, "the exit of n3", 60)
    assert "holds no data" in n3.journal
    n3.run("sh n3/install.sh")
    site.workstation.run("raftcoord cluster show --wait 2m")
    reinstall_after_total_loss(site)


def reinstall_after_total_loss(site: Site) -> None:
    """The new cluster admits only the operator, and its tokens are above the old ones."""
    with site.client() as client, client.lock("a") as old:
        pass
    for name in NODES:
        site[name].crash()
    for name in NODES:
        site[name].run(f"rm -r /var/lib/raftcoord; sh {name}/install.sh")
    site.settle()
    assert not is_accepted(site, site.credential())
    assert not is_accepted(site, "")
    site.workstation.run(f"export RAFTCOORD_CREDENTIAL={operator_credential(site)}")
    expect_state(site, set(), old.token)


def expect_unusable_pythons_refused(host: Host) -> None:
    """Try links to the host's Python. The unit hides /root even if every user may enter it."""
    python = host.run("python3 -c 'import sys; print(sys.executable)'").strip()
    install = f"FORWARDED=10.0.0.1 sh n1/install.sh {WHEEL}"
    host.run(
        f"mkdir -m 700 /opt/private; ln -s {python} /opt/private/python; ln -s {python} python"
    )
    output = host.run(f"PYTHON=/opt/private/python {install}", fails=True)
    assert "user cannot run the Python /opt/private/python" in output
    host.run("chmod 755 /root; ln -s /root/python /opt/link")
    for link in ("/root/python", "/opt/link"):
        assert "its unit hides /root" in host.run(f"PYTHON={link} {install}", fails=True)
    assert not list(host.root.glob("*/raftcoord"))

    host.run("install -D /bin/true /opt/private/bin/raftcoord; ln -s private /opt/raftcoord")
    assert "Move /opt/raftcoord away" in host.run(install, fails=True)
    host.run("rm /opt/raftcoord")


def repeated_restore(site: Site) -> None:
    """The restore is on a running host, on a bare one, and on one that comes late."""
    site.follow(DEPLOYMENT, "Install")
    with site.client() as client, client.lock("a") as old:
        client.keys.put("before-backup", 1)
    site.workstation.run("raftcoord snapshot save orders.snap")
    site.lose("n2")
    n1, n2, n3 = (site[name] for name in NODES)
    n3.run("systemctl stop raftcoord")
    site.carry_out(steps_under(RUNBOOKS, "Restore a backup")[0])

    assert "is not the backup" in n1.run("echo > other; sh n1/restore.sh other", fails=True)
    assert "is not orders-2" in n1.run("sh n1/install.sh", fails=True)
    assert n1.node is not None
    site.workstation.run("scp -r orders-2/hosts/n2 orders.snap root@10.0.0.4:")
    assert "is for 10.0.0.2" in site["n4"].run("sh n2/restore.sh orders.snap", fails=True)
    unreadable = "chmod 600 /etc/raftcoord/n1.key; sh n1/restore.sh orders.snap"
    assert "n1.key): cannot be read" in n1.run(unreadable, fails=True)
    n1.run("chmod 640 /etc/raftcoord/n1.key")
    assert "orders as of revision" in n1.run("sh n1/restore.sh orders.snap")
    assert "already belongs to orders-2" in n1.run("sh n1/restore.sh orders.snap", fails=True)

    n1.run("systemctl start raftcoord")
    wait_for(lambda: n1.journal.count("listening at") == 2, "the start of n1", 60)
    site.workstation.run(f"scp {WHEEL} root@10.0.0.2:")
    assert "without a leader" in n2.run(f"sh n2/restore.sh orders.snap {WHEEL}", fails=True)
    n1.run("systemctl stop raftcoord")
    # This is also what a member finds that has lost its host while the new cluster is down.
    assert "run install.sh instead" in n2.run("sh n2/restore.sh orders.snap", fails=True)
    assert not list(n2.root.glob("var/lib/raftcoord/*"))
    n2.run("NEVER_STARTED=orders-2 sh n2/restore.sh orders.snap; systemctl start raftcoord")
    n1.run("systemctl start raftcoord")
    site.workstation.run(". orders-2/operator.sh")
    with site.client() as client:
        client.keys.put("after-restore", 1)

    assert "joins it instead" in n3.run("sh n3/restore.sh orders.snap")
    site.settle()
    expect_state(site, {"before-backup", "after-restore"}, old.token)
    kept = [len(list(host.root.glob("var/lib/raftcoord.*/journal"))) for host in (n1, n2, n3)]
    assert kept == [2, 0, 1]  # n1 has restored twice

    n1.configure('[cluster]\nname = "orders-3"')  # as after a later recovery
    assert "an earlier restore" in n1.run("sh n1/restore.sh orders.snap", fails=True)
    assert n1.node is not None
    site.workstation.run(
        "raftcoord deploy restore orders orders-4 orders.snap --after orders-2 --after orders-3\n"
        "scp -r orders-4/hosts/n1 root@10.0.0.1:"
    )
    n1.run("sh n1/restore.sh orders.snap")


def upgrade_from_0_8_0(site: Site) -> None:
    """Install 0.8.0 by its own manual, upgrade it, and go back with a restore."""
    site.use_build(released_build(V0_8_0))
    site.follow(DEPLOYMENT, "Install", docs=released_manual(V0_8_0) / "docs")
    assert versions(site) == ["0.8.0"] * 3

    site.use_build(ROOT)
    backup, install, *switch = steps_under(UPGRADES, "Upgrade")
    with site.client() as client, client.lock("held", ttl=30) as old:  # raises if the lock is lost
        client.keys.put("before-upgrade", 1)
        site.carry_out(backup)
        expect_check_to_stop_upgrade(site, install.blocks[0][1])
        site.carry_out(install)
        for done, name in enumerate(NODES, 1):
            for step in switch:
                site.carry_out(step, n1=name)
            site.settle()
            assert versions(site) == [__version__] * done + ["0.8.0"] * (3 - done)
            seen_by_n1 = json.loads(site.request(site.credential(), "GET", "/v1/cluster")[1])
            assert [member["version"] for member in seen_by_n1["members"]] == versions(site)
        client.keys.put("after-upgrade", 1)

    site.workstation.run("cp before-upgrade.snap orders.snap")
    for name in NODES:
        site[name].run("systemctl stop raftcoord")
        site[name].run("mv -T --backup=numbered /opt/raftcoord.~1~ /opt/raftcoord")
    site.follow(RUNBOOKS, "Restore a backup")
    assert versions(site) == ["0.8.0"] * 3
    expect_state(site, {"before-upgrade"}, old.token)
    site["n3"].run("systemctl stop raftcoord; rm -r /var/lib/raftcoord; sh n3/install.sh")
    site.settle()


def expect_check_to_stop_upgrade(site: Site, code: str) -> None:
    n1 = site["n1"]
    site.workstation.run(f"scp {WHEEL} root@10.0.0.1:")
    n1.run("chmod 600 /etc/raftcoord/n1.key; chown root /var/lib/raftcoord/lock")
    output = n1.run(code.replace("$(date +%s)", "rejected"), fails=True)
    assert "n1.key): cannot be read: Permission denied" in output, output
    assert "Permission denied: '/var/lib/raftcoord/lock'" in output, output
    assert not (n1.root / "opt/raftcoord.next").is_symlink()
    n1.run("chmod 640 /etc/raftcoord/n1.key; chown raftcoord /var/lib/raftcoord/lock")
    as_root = (
        "/opt/raftcoord.rejected/bin/raftcoord serve --check --config /etc/raftcoord/node.toml"
    )
    assert "runuser -u raftcoord --" in n1.run(as_root, fails=True)


def versions(site: Site) -> list[str]:
    output = site.workstation.run("raftcoord cluster show --json 2> /dev/null || true")
    return [member["version"] for member in json.loads(output)["members"]]
