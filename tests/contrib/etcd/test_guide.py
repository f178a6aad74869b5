"""Run every block of the etcd guide, on the cluster that its first block starts."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftcoord import Client
from raftcoord.local.data.layout import free_port
from tests import debian
from tests.contrib.etcd.packages import Packages
from tests.project.reader import Reader, code_blocks

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]
# A new block fails here until it has a test.
START, ETCDCTL, PATRONI, ETCD3GW, TOOZ = (code for _, code in code_blocks("guides/etcd.md"))
BECOME_PRIMARY = """
import sys, yaml
from patroni.dcs import get_dcs

member = {"scope": "demo", "name": "east", "ttl": 30, "retry_timeout": 30}
assert get_dcs(member | yaml.safe_load(sys.argv[1])).attempt_to_acquire_leader()
"""


@pytest.fixture(scope="module")
def port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    """Start the guide's cluster, and yield its first port."""
    first = free_port(3)
    reader = Reader(tmp_path_factory.mktemp("guide"), first)
    try:
        reader.follow("sh", START.replace("local up", f"local up --port {first}"))
        yield first
    finally:
        reader.follow("sh", "raftcoord local down")


def test_etcdctl_acquires_a_lock_despite_the_native_one(port: int, tmp_path: Path) -> None:
    debian.program(lambda: shutil.which("etcdctl"), "etcdctl", "etcd-client")
    reader = Reader(tmp_path, port)
    with Client(f"127.0.0.1:{port}") as client, client.lock("app/report"):
        reader.follow("sh", ETCDCTL)
        reader.follow("text", "lock acquired")
        assert client.keys.get("app/colour") == b"blue"


def test_patroni_acquires_its_leader_key(patroni: Packages, port: int) -> None:
    settings = PATRONI
    for number in range(3):
        settings = settings.replace(f":808{number}", f":{port + number}")
    patroni.run("-c", BECOME_PRIMARY, settings)
    with Client(f"127.0.0.1:{port}") as client:
        assert client.keys.get("/service/demo/leader") == b"east"


def test_etcd3gw_and_tooz_examples_run(openstack: Packages, port: int) -> None:
    for code, output in ((ETCD3GW, "[b'blue']\n"), (TOOZ, "lock acquired\n")):
        assert openstack.run("-c", code.replace("8080", str(port))) == output
