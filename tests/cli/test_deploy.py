"""`raftcoord deploy`: the folders that it writes, and what it refuses.

The scenarios in `tests/project/hosts` run the scripts.
"""

import errno
import os
import shutil
import socket
import stat
import subprocess
import sys
from pathlib import Path

import pytest

from raftcoord.server.config.config import load
from raftcoord.server.operations.certificates.loading import is_valid_for
from tests.cli.backups.files import write_backup
from tests.cli.helpers import run
from tests.released import V0_8_0, released_build

pytest.importorskip("cryptography")

HOSTS = ("10.0.0.1", "10.0.0.2", "10.0.0.3")
NAMES = {"a.example": "10.0.0.1", "b.example": "10.0.0.2", "six.example": "fd00::6"}


@pytest.fixture(autouse=True)
def workstation(tmp_path, monkeypatch):
    """Work in an empty folder, with a resolver that knows only `NAMES`."""
    resolve = socket.getaddrinfo

    def getaddrinfo(host, port, **options):
        return resolve(NAMES.get(host, host), port, flags=socket.AI_NUMERICHOST, **options)

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    monkeypatch.chdir(tmp_path)


def config(node, folder="orders"):
    return load(f"{folder}/hosts/{node}/etc/node.toml", {})


def contents(folder="."):
    return {file: file.read_bytes() for file in Path(folder).rglob("*") if file.is_file()}


def shell(script):
    return subprocess.check_output(["sh", "-euc", script], text=True)


def test_a_host_gets_only_its_own_key_and_name():
    run("deploy", "init", "orders", *HOSTS, "--host", "Proxy.Example.")
    assert sorted(os.listdir("orders/hosts/n2/etc")) == [
        *("ca.pem", "n2.key", "n2.pem", "node.toml", "secret"),
    ]
    assert Path("orders/ca.key").read_bytes() not in b"".join(contents("orders/hosts").values())
    assert stat.S_IMODE(Path("orders").stat().st_mode) == 0o700
    own = config("n2")
    assert own.http.hosts == ("proxy.example",)
    names = (*HOSTS, "proxy.example", "n1")
    assert [name for name in names if is_valid_for(own.tls, name)] == ["10.0.0.2", "proxy.example"]
    assert own.members == config("n1").members == config("n3").members


def test_members_may_be_typed_in_several_ways():
    words = (" A.Example. , db.1 = [FD00::2]", "n1=six.example", "--http-port", "8443")
    run("deploy", "init", "orders", *words)
    assert config("db.1").members == {
        "n2": ("a.example:18080", "a.example:8443"),
        "db.1": ("[fd00::2]:18080", "[fd00::2]:8443"),
        "n1": ("six.example:18080", "six.example:8443"),
    }
    assert [config(node).peers.host for node in ("n2", "db.1", "n1")] == ["0.0.0.0", "::", "::"]


@pytest.mark.parametrize(
    ("third", "message"),
    [
        ("10.0.0.300", "not an IP address or a host name"),
        ("10.0.3", "not an IP address or a host name"),
        ("a..example", "not an IP address or a host name"),
        ("$(id)", "not an IP address or a host name"),
        ("n3=", "not an IP address or a host name"),
        ("10.0.0.3:8080", "--http-port"),
        ("https://10.0.0.3", "leave out a scheme"),
        ("0.0.0.0", "not an address at which"),
        ("fe80::1%eth0", "not an address at which"),
        ("127.0.0.1", "raftcoord local"),
        ("LocalHost", "raftcoord local"),
        ("::ffff:10.0.0.2", "n2 and n3 have the same address"),
        ("b.example", "lead to the same address, 10.0.0.2"),
        ("typo.example", "--no-lookup"),
        ("../x=10.0.0.3", "the id '../x' is invalid"),
        ("ca=10.0.0.3", "reserved"),
        ("x=10.0.0.3,X=10.0.0.4", "two members with the id X"),
        ("n2", "could then pose as n2"),
        ("", "needs 3 members"),
    ],
)
def test_a_wrong_member_is_refused_before_anything_is_written(third, message):
    assert message in run("deploy", "init", "orders", *HOSTS[:2], third, code=64)
    assert os.listdir() == []


def test_a_forgotten_or_invalid_name_is_refused():
    assert "give the cluster's name first" in run("deploy", "init", "10.0.0.9", *HOSTS, code=64)
    assert "is invalid" in run("deploy", "init", 'a"b', *HOSTS, "--folder", "x", code=64)
    assert os.listdir() == []


def test_unknown_host_names_are_accepted_on_request():
    run("deploy", "init", "orders", "x.example", "y.example", "z.example", "--no-lookup")
    assert is_valid_for(config("n3").tls, "z.example")


def test_nothing_is_overwritten():
    run("deploy", "init", "orders", *HOSTS)
    write_backup(Path("orders.snap"))
    Path("taken").mkdir()
    before = contents()
    run("deploy", "init", "orders", *HOSTS, code=64)
    run("deploy", "add", "orders", "n1=10.0.0.4", code=64)
    run("deploy", "add", "orders", "10.0.0.1", code=64)
    run("deploy", "restore", "orders", "taken", "orders.snap", code=64)
    assert contents() == before
    run("deploy", "add", "orders", "10.0.0.4")
    assert contents().items() > before.items()


def test_a_full_disk_leaves_no_folder(monkeypatch):
    def sync(descriptor):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr("raftcoord.shared.system.sync", sync)
    assert "No space left" in run("deploy", "init", "orders", *HOSTS, code=78)
    assert os.listdir() == []


def test_a_folder_name_stays_text_in_the_operators_shell(tmp_path):
    folder = "it's $(touch run) `touch run`\n密钥"
    run("deploy", "init", "orders", *HOSTS, "--folder", folder)
    assert shell('. ./*/operator.sh; printf %s "$RAFTCOORD_CA"') == f"{tmp_path}/{folder}/ca.pem"
    assert os.listdir() == [folder]


def test_a_further_node_shares_the_keys_and_can_only_join():
    run("deploy", "init", "orders", *HOSTS, "--peers-port", "7000", "--host", "proxy.example")
    assert "https://10.0.0.4:8080" in run("deploy", "add", "orders", "10.0.0.4")
    first, new = config("n1"), config("n4")
    assert new.members == first.members | {"n4": ("10.0.0.4:7000", "10.0.0.4:8080")}
    assert (new.peers, new.http) == (first.peers, first.http)
    assert Path(new.tls.ca).read_bytes() == Path(first.tls.ca).read_bytes()
    assert "\nstart=--join\n" in Path("orders/hosts/n4/install.sh").read_text()


def test_an_outdated_secret_in_one_folder_is_not_passed_on():
    run("deploy", "init", "orders", *HOSTS)
    Path("orders/hosts/n2/etc/secret").write_text("0123456789abcdef")
    assert "name or secret" in run("deploy", "add", "orders", "10.0.0.4", code=64)


def test_the_key_of_another_ca_is_refused():
    run("deploy", "init", "orders", *HOSTS)
    run("deploy", "init", "other", *HOSTS)
    shutil.copy("other/ca.key", "orders")
    assert "belongs to another CA" in run("deploy", "add", "orders", "10.0.0.4", code=78)
    assert sorted(os.listdir("orders/hosts")) == ["n1", "n2", "n3"]


def test_a_restore_has_the_present_members_and_their_settings():
    run("deploy", "init", "orders", *HOSTS)
    run("deploy", "add", "orders", "10.0.0.4")
    shutil.rmtree("orders/hosts/n2")
    with Path("orders/hosts/n1/etc/node.toml").open("a") as file:
        file.write('[health]\nmax_backup_age = "3h"')
    Path("orders/admin.credential").write_text("a.b")
    write_backup(Path("orders.snap"))
    run("deploy", "restore", "orders/", "orders-2", "orders.snap", "--first-token", "900")
    first, last = config("n1", "orders-2"), config("n4", "orders-2")
    assert (first.cluster, first.first_token, first.health.max_backup_age) == (
        "orders-2",
        900,
        10_800,
    )
    assert list(first.members) == list(last.members) == ["n1", "n3", "n4"]
    assert shell('. orders-2/operator.sh; cat "$RAFTCOORD_CREDENTIAL_FILE"') == "a.b"
    # --auto would create an empty cluster of the new name.
    assert "\nstart=--join\n" in Path("orders-2/hosts/n1/install.sh").read_text()


def test_a_restore_needs_a_new_name_and_the_clusters_since_the_backup():
    run("deploy", "init", "orders-2", *HOSTS)
    write_backup(Path("orders.snap"), cluster="orders")
    restore = ("deploy", "restore", "orders-2")
    assert "earlier cluster" in run(*restore, "orders", "orders.snap", code=64)
    assert "the last being orders-2" in run(*restore, "orders-3", "orders.snap", code=64)
    assert "is invalid" in run(*restore, "orders-3", "orders.snap", "--after", "a b", code=64)
    own = ("--after", "orders", "--after", "orders-2")
    assert "omit --after orders." in run(*restore, "orders-3", "orders.snap", *own, code=64)
    run(*restore, "orders-3", "orders.snap", "--after", "orders-2")
    assert "\nafter='--after orders-2'\n" in Path("orders-3/hosts/n1/restore.sh").read_text()


def test_a_damaged_backup_is_refused():
    backup = write_backup(Path("orders.snap"))
    backup.write_bytes(backup.read_bytes()[:-1])
    run("deploy", "init", "drill", *HOSTS, "--backup", "orders.snap", code=65)
    assert os.listdir() == ["orders.snap"]


def test_a_backup_can_begin_a_cluster_on_other_hosts_with_the_same_keys():
    run("deploy", "init", "orders", *HOSTS)
    write_backup(Path("orders.snap"))
    others = ("10.0.1.1", "10.0.1.2", "10.0.1.3")
    run("deploy", "init", "drill", *others, "--backup", "orders.snap", "--keys", "orders")
    assert config("n1", "drill").peers.secret == config("n1").peers.secret
    assert "https://10.0.1.3:8080" in Path("drill/hosts/n1/restore.sh").read_text()
    assert "\nstart=--join\n" in Path("drill/hosts/n1/install.sh").read_text()


def test_a_missing_parent_folder_is_named():
    output = run("deploy", "init", "orders", *HOSTS, "--folder", "my sites/orders", code=64)
    assert "the folder my sites does not exist" in output


def operator_credential(folder):
    return run("access", "operator", "--config", f"{folder}/hosts/n1/etc/node.toml")


def test_the_operators_shell_begins_with_the_operator_credential():
    run("deploy", "init", "orders", *HOSTS)
    found = shell('. orders/operator.sh; cat "$RAFTCOORD_CREDENTIAL_FILE"')
    assert found == operator_credential("orders")
    assert not config("n1").has_first_token, "tokens must start at the clock"
    assert not config("n1").http.anonymous


def test_a_successor_gets_the_operator_credential_of_the_present_secret():
    run("deploy", "init", "orders", *HOSTS)
    for file in Path().glob("orders/hosts/*/etc/secret"):
        file.write_text("0123456789abcdef\n")
    run("deploy", "rename", "orders", "orders-2")
    assert Path("orders-2/admin.credential").read_text() == operator_credential("orders")


@pytest.mark.slow
def test_all_commands_accept_a_folder_of_0_8_0():
    environment = {**os.environ, "PYTHONPATH": str(released_build(V0_8_0))}
    words = ("deploy", "init", "orders", *HOSTS, "--host", "10.0.9.9")
    subprocess.check_output([sys.executable, "-Pm", "raftcoord", *words], env=environment)
    assert Path("orders/admin.credential").read_text() == ""
    write_backup(Path("orders.snap"))
    run("deploy", "add", "orders", "10.0.0.4")
    run("deploy", "renew", "orders")
    run("deploy", "rename", "orders", "renamed")
    run("deploy", "restore", "orders", "restored", "orders.snap")
    run("deploy", "init", "drill", *HOSTS, "--keys", "orders", "--backup", "orders.snap")
    for folder in ("renamed", "restored", "drill"):
        assert Path(folder, "admin.credential").read_text() == operator_credential("orders")
    assert all(is_valid_for(config(node, "restored").tls, "10.0.9.9") for node in ("n1", "n4"))
