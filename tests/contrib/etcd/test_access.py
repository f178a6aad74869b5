"""etcd's clients with TLS and access control, each with a role for its own keys only."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.contrib.etcd.helpers import Administrator
from tests.contrib.etcd.nodes import etcd_nodes
from tests.contrib.etcd.packages import Packages

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]
TOOZ_PREFIXES = ("/tooz/locks", "tooz/groups/")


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
