"""etcdctl and etcd's Go client, from Debian's packages."""

import json
import os
import shutil
import socket
import ssl
import subprocess
from collections import Counter
from pathlib import Path

import pytest

from cluster.harness.waiting import wait_for
from tests import debian
from tests.contrib.etcd.nodes import etcd_nodes
from tests.contrib.etcd.test_access import Administrator

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]
GO_LIBRARIES = Path("/usr/share/gocode")


def test_etcdctl_logs_in_over_tls(tmp_path):
    program = debian.program(lambda: shutil.which("etcdctl"), "etcdctl", "etcd-client")
    with etcd_nodes(tmp_path, secure=True) as nodes:
        admin = Administrator(nodes)
        admin.allow("app", "app/")
        login = f"--user=app:{admin.run('access', 'credential', 'app')}"
        variables = {
            "PATH": os.defpath,
            "ETCDCTL_ENDPOINTS": ",".join(map(nodes.connect.url, nodes.addresses.values())),
            "ETCDCTL_CACERT": admin.ca,
            "ETCDCTL_DIAL_TIMEOUT": "30s",
            "ETCDCTL_COMMAND_TIMEOUT": "30s",
        }

        def run(*words, fails=False):
            done = subprocess.run(
                [program, *words], env=variables, capture_output=True, text=True, timeout=120
            )
            assert bool(done.returncode) == fails, done.stderr
            return done.stderr if fails else done.stdout

        lease = run(login, "lease", "grant", "600").split()[1]
        run(login, "put", "app/colour", "blue", "--lease", lease)
        assert run(login, "get", "--prefix", "app/").split() == ["app/colour", "blue"]
        assert "app/colour" in run(login, "lease", "timetolive", lease, "--keys")
        assert "keepalived" in run(login, "lease", "keep-alive", "--once", lease)
        assert run(login, "lock", "app/report", "echo", "held") == "held\n"
        assert run(login, "del", "--prev-kv", "app/colour").split() == ["1", "app/colour", "blue"]
        members = json.loads(run(login, "member", "list", "-w", "json"))["members"]
        status, *_ = json.loads(run(login, "endpoint", "status", "--cluster", "-w", "json"))
        assert status["Status"]["leader"] in [member["ID"] for member in members]
        assert not run(login, "alarm", "list")
        assert "permission denied" in run(login, "get", "other", fails=True)
        assert "user name is empty" in run("get", "app/", fails=True)
        assert "authentication failed" in run("--user=app:wrong", "get", "app/", fails=True)

        browser = ssl.create_default_context(cafile=admin.ca)
        browser.set_alpn_protocols(["h2", "http/1.1"])
        plain = socket.create_connection(("127.0.0.1", nodes.port))
        with browser.wrap_socket(plain, server_hostname="127.0.0.1") as secured:
            assert secured.selected_alpn_protocol() == "http/1.1"


@pytest.fixture
def holders(tmp_path_factory):
    """Build the Go program, without downloading any module."""
    library, folder = GO_LIBRARIES / "src/go.etcd.io/etcd/clientv3", tmp_path_factory.mktemp("go")
    go = debian.program(
        lambda: shutil.which("go", path=os.defpath) if library.is_dir() else None,
        "Go with etcd's client",
        "golang-go golang-etcd-server-dev",
    )
    source = Path(__file__).parent / "scripts" / "holders.go"
    variables = {"GO111MODULE": "off", "GOPATH": GO_LIBRARIES, "HOME": folder, "CGO_ENABLED": "0"}
    build = [go, "build", "-gcflags=all=-N -l", "-o", folder / "holders", source]  # is quicker
    subprocess.run(build, env=variables, check=True)
    return folder / "holders"


def test_go_clients_never_hold_a_lock_together_while_leaders_are_killed(holders, nodes, tmp_path):
    log = tmp_path / "holders.log"

    def wait_for_turns():
        before = len(log.read_text())

        def all_had_turns():
            counts = Counter(log.read_text()[before:].splitlines())
            return all(counts[f"leave {number}"] >= 5 for number in range(4))

        wait_for(all_had_turns, "five turns of each contender")

    with (
        log.open("w") as output,
        subprocess.Popen([holders, *nodes.addresses.values()], stdout=output, env={}) as process,
    ):
        try:
            for _ in range(3):
                wait_for_turns()
                with nodes.killed(nodes.wait_for_leader()):
                    wait_for_turns()
        finally:
            process.kill()
    lines = log.read_text().splitlines()
    for entered, left in zip(lines[::2], lines[1::2], strict=False):
        assert (entered.split()[0], left) == ("enter", entered.replace("enter", "leave"))
