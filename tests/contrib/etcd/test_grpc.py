"""etcdctl and etcd's Go client, from Debian's packages."""

import json
import os
import shutil
import socket
import ssl
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from cluster.harness.waiting import wait_for
from raftcoord.commands import KeyBounds
from tests import debian
from tests.contrib.etcd.helpers import Administrator
from tests.contrib.etcd.nodes import etcd_nodes
from tests.contrib.harness.mysql_server import CACHE

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]
GO_LIBRARIES = Path("/usr/share/gocode")
QUICK_BUILD = (
    "-gcflags=all=-N -l -dwarf=false",
    "-gcflags=std=",  # any flag would recompile the standard library, which Debian has compiled
    "-ldflags=-s -w",
)
"""Options of `go build` that omit optimizations and debug information."""


def find_etcdctl():
    return debian.program(lambda: shutil.which("etcdctl"), "etcdctl", "etcd-client")


def etcdctl(address, *words, **options):
    command = [find_etcdctl(), "--endpoints", address, "--command-timeout=60s", *words]
    return subprocess.run(command, env={}, capture_output=True, text=True, **options)


def test_etcdctl_logs_in_over_tls(tmp_path):
    program = find_etcdctl()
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


def test_rejected_deletion_names_a_command_that_works(nodes):
    address, count = nodes.addresses["n1"], KeyBounds.COMMIT_KEYS + KeyBounds.COMMIT_OPERATIONS
    for start in range(0, count, KeyBounds.COMMIT_OPERATIONS):
        puts = "".join(f"put app/{start + n} 1\n" for n in range(KeyBounds.COMMIT_OPERATIONS))
        etcdctl(address, "txn", input=f"\n{puts}\n\n", check=True)
    advice = etcdctl(address, "del", "--prefix", "app/").stderr.split("`")[1]
    command = [sys.executable, "-m", *advice.replace("PREFIX", "app/").split()]
    variables = {**os.environ, "RAFTCOORD_NODES": address}
    assert str(count) in subprocess.check_output(command, env=variables, text=True)
    assert not etcdctl(address, "get", "--prefix", "app/", check=True).stdout


def build(name, tmp_path_factory):
    """Build a Go program, without downloading any module."""
    library, folder = GO_LIBRARIES / "src/go.etcd.io/etcd/clientv3", tmp_path_factory.getbasetemp()
    go = debian.program(
        lambda: shutil.which("go", path=os.defpath) if library.is_dir() else None,
        "Go with etcd's client",
        "golang-go golang-etcd-server-dev",
    )
    source = Path(__file__).parent / "scripts" / f"{name}.go"
    variables = {
        "GO111MODULE": "off",
        "GOPATH": GO_LIBRARIES,
        "CGO_ENABLED": "0",
        "GOCACHE": CACHE / "go",
        "GOGC": "400",  # the compiler then collects garbage less often
        "HOME": folder,
    }
    command = [go, "build", *QUICK_BUILD, "-o", folder / name, source]
    subprocess.run(command, env=variables, check=True)
    return folder / name


@pytest.fixture
def holders(tmp_path_factory):
    return build("holders", tmp_path_factory)


@pytest.fixture
def watchers(tmp_path_factory):
    return build("watchers", tmp_path_factory)


def test_5000_go_watches_survive_a_rolling_restart(watchers, nodes):
    command, pipe = [watchers, "5000", *nodes.addresses.values()], subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, env={}) as process:

        def check_watches(value):
            print(value, file=process.stdin, flush=True)
            assert process.stdout.readline() == f"{value}\n"

        try:
            check_watches("start")
            for node in nodes.ids:
                nodes.stop(node)
                nodes.start(node)
                nodes.wait_until_ready()
            check_watches("end")
        finally:
            process.kill()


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
