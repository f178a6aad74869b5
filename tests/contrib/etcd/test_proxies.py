"""The watches of etcd3gw through real proxies."""

from contextlib import closing

import pytest

from raftcoord.local.data.layout import free_port
from tests.contrib.etcd.nodes import EtcdNodes
from tests.contrib.etcd.packages import Packages
from tests.contrib.server.proxies import Proxy

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]
WRITES = 205


@pytest.mark.parametrize("name", ["nginx", "haproxy"])
def test_only_a_tcp_proxy_delivers_all_events(
    openstack: Packages, nodes: EtcdNodes, tmp_path_factory: pytest.TempPathFactory, name: str
) -> None:
    def events(*addresses: str, tcp: bool) -> int:
        with closing(Proxy(name, tmp_path_factory.mktemp(name), *addresses, tcp=tcp)) as proxy:
            return int(openstack.run_script("etcd3gw_watch", str(proxy.port), str(nodes.port)))

    dead = f"127.0.0.1:{free_port(1)}"
    assert events(dead, nodes.addresses["n2"], tcp=True) == WRITES
    assert events(nodes.addresses["n2"], tcp=False) < WRITES, "the manual's warning is outdated"
