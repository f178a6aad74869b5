"""etcd's clients with TLS and access control, each with a role for its own keys only."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

from raftcoord.cli import main
from tests.contrib.etcd.nodes import EtcdNodes, etcd_nodes
from tests.contrib.etcd.packages import Packages

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]
TOOZ_PREFIXES = ("/tooz/locks", "tooz/groups/")


class Administrator:
    """The holder of the first credential of a cluster."""

    def __init__(self, nodes: EtcdNodes) -> None:
        self.nodes, self.ca = nodes, nodes.connect.ca
        addresses = ",".join(map(nodes.connect.url, nodes.addresses.values()))
        self._variables = {"RAFTCOORD_NODES": addresses, "RAFTCOORD_CA": self.ca}
        self._variables["RAFTCOORD_CREDENTIAL"] = self.run("access", "begin")

    def run(self, *words: str) -> str:
        """Return the output of `raftcoord WORDS`."""
        result = CliRunner().invoke(main, words, env=self._variables)
        assert result.exit_code == 0, result.output
        return result.stdout.strip()

    def allow(self, identity: str, *prefixes: str) -> None:
        """Create an identity that may write the keys with these prefixes."""
        self.run("access", "role", identity, *(f"--allow=write keys {one}" for one in prefixes))
        self.run("access", "identity", identity, "--role", identity)


@pytest.fixture
def admin(tmp_path: Path) -> Iterator[Administrator]:
    pytest.importorskip("cryptography")
    with etcd_nodes(tmp_path, secure=True) as nodes:
        yield Administrator(nodes)


def test_patroni_logs_in_and_finds_the_other_nodes(patroni: Packages, admin: Administrator) -> None:
    admin.allow("patroni", "/service/demo/")
    leader = admin.nodes.wait_for_leader()
    section = {
        "hosts": [admin.nodes.addresses[leader]],
        "protocol": "https",
        "cacert": admin.ca,
        "username": "patroni",
        "password": admin.run("access", "credential", "patroni"),
    }
    process = admin.nodes.children[leader]
    follower = next(address for node, address in admin.nodes.addresses.items() if node != leader)
    patroni.run_script("patroni_store", json.dumps(section), str(process.pid), follower)
    assert not process.alive


def test_etcd3gw_sends_a_credential(openstack: Packages, admin: Administrator) -> None:
    admin.allow("app", "/app/")
    credential = admin.run("access", "credential", "app")
    openstack.run_script("etcd3gw_client", str(admin.nodes.port), admin.ca, credential)


def test_tooz_uses_a_client_certificate(openstack: Packages, admin: Administrator) -> None:
    folder = Path(admin.ca).parent
    admin.allow("tooz", *TOOZ_PREFIXES)
    admin.run("certs", "init", str(folder), "--client", "tooz")
    files = f"ca_cert={admin.ca}&cert_cert={folder}/tooz.pem&cert_key={folder}/tooz.key"
    openstack.run_script("tooz_driver", f"etcd3+https://{admin.nodes.addresses['n1']}?{files}")


def test_tooz_uses_the_default_identity_once_it_exists(
    openstack: Packages, admin: Administrator
) -> None:
    url = f"etcd3+https://{admin.nodes.addresses['n1']}?ca_cert={admin.ca}"
    with pytest.raises(AssertionError, match="Bad Request"):
        openstack.run_script("tooz_driver", url)
    admin.allow("nobody", *TOOZ_PREFIXES)
    openstack.run_script("tooz_driver", url)
