"""The tooz driver: URL options, TLS, credentials, forks and process exit."""

from __future__ import annotations

from pathlib import Path

import pytest

from raftcoord.client import Client
from raftcoord.local.data.layout import ClusterLayout
from raftcoord.testing import MemoryCluster
from tests.cluster.harness import LocalCluster
from tests.contrib.harness.environment import Environment

pytestmark = pytest.mark.slow
PROGRAM = """
import sys
from tooz import ToozError, coordination

url, ca, credential = sys.argv[1:]
file = f"ca={ca}&credential_file={credential}"


def use(url, **options):
    coordinator = coordination.get_coordinator(url, b"worker-1", **options)
    coordinator.start()
    coordinator.create_group(b"g").get()
    coordinator.join_group(b"g").get()
    assert coordinator.get_members(b"g").get() == {b"worker-1"}
    with coordinator.get_lock(b"volume-7"):
        pass
    coordinator.leave_group(b"g").get()
    coordinator.delete_group(b"g").get()
    coordinator.stop()


use(f"raftcoord+https://{url}?{file}")
use(f"raftcoord://{url}?{file}&timeout=20&retry_timeout=5")
use(f"raftcoord://{url}", ca=ca, credential=open(credential, encoding="utf-16").read())
for wrong, named in {
    f"raftcoord+https://{url}?ca={ca}": "credential",
    f"raftcoord+https://{url}?{file}.gone": "credential_file",
    f"raftcoord+https://{url}?ca={ca}.gone": "CA file",
    f"raftcoord+https://{url}": "not trusted",
    f"raftcoord://{url}?{file}&cluster=other": "not other",
    f"raftcoord://{url}?timeout=30s": "timeout is '30s'",
    f"raftcoord://{url}?retry_timeout=soon": "retry_timeout is 'soon'",
    f"raftcoord://{url}?{file}&patience=5": "use retry_timeout",
}.items():
    try:
        use(wrong)
    except ToozError as error:
        assert named in str(error), (named, error)
    else:
        raise AssertionError(wrong)
coordinator = coordination.get_coordinator(f"raftcoord://{url}?{file}", "worker-1")
coordinator.start()
for call in (coordinator.get_lock, lambda name: coordinator.join_group(name).get()):
    try:
        call(7)
    except ToozError as error:
        assert "must be a str, not int" in str(error), error
    else:
        raise AssertionError(call)
try:
    coordinator.get_lock("a").acquire(timeout="soon")
except ToozError as error:
    assert "timeout is 'soon'" in str(error), error
coordinator.stop()
print("used")
"""


FORKS_AND_ENDS = """
import os, sys
from tooz import ToozError, coordination

coordinator = coordination.get_coordinator(f"raftcoord://{sys.argv[1]}", b"worker-1")
coordinator.start()
coordinator.create_group(b"g").get()
coordinator.join_group(b"g").get()
lock = coordinator.get_lock(b"volume-7")
lock.acquire()
child = os.fork()
if not child:
    for use in (coordinator.heartbeat, lock.release):
        try:
            use()
        except ToozError:
            continue
        os._exit(1)
    os._exit(0)
assert os.waitpid(child, 0)[1] == 0, "the child can use its parent's objects"
assert lock.is_still_owner()
assert coordinator.get_members(b"g").get() == {b"worker-1"}
"""


SHARES_ITS_ID = """
import sys
from tooz import coordination

url = f"raftcoord://{sys.argv[1]}"
old, new = (coordination.get_coordinator(url, b"worker-1") for _ in range(2))
old.start()
new.start()
old.create_group(b"g").get()
old.join_group(b"g").get()
new.leave_group(b"g").get()
assert not new.get_members(b"g").get()
new.join_group(b"g", {"of": "new"}).get()
try:
    old.update_capabilities(b"g", {"of": "old"}).get()
except coordination.MemberNotJoined:
    old.stop()
else:
    raise AssertionError("it took over another coordinator's membership")
assert new.get_member_capabilities(b"g", b"worker-1").get() == {"of": "new"}
"""
SILENT_NODE = """
from tooz import ToozError, coordination
from raftcoord.testing import MemoryCluster

cluster = MemoryCluster()
coordinator = coordination.get_coordinator(f"raftcoord://{cluster.address}?request_timeout=2", b"w")
coordinator.start()
node, held = cluster.do(lambda server: server.node), []
node._process = lambda *proposal: held.append(proposal)
sent, queued = coordinator.create_group(b"g"), coordinator.create_group(b"h")
for call in (lambda: coordinator.get_lock(b"a").acquire(blocking=False), sent.get, queued.get):
    try:
        call()
    except ToozError as error:
        print(error)
del node._process
cluster.do(lambda _: [node._process(*proposal) for proposal in held])
coordinator.heartbeat()
coordinator.stop()
"""


@pytest.fixture(scope="module")
def environment(tmp_path_factory: pytest.TempPathFactory) -> Environment:
    """Provide a virtual environment with the wheel and tooz."""
    made = Environment(tmp_path_factory.mktemp("tooz"))
    made.pip("install", f"{made.wheel}[tooz]")
    return made


def test_the_end_of_a_process_ends_its_membership_and_locks(
    environment: Environment, raftcoord_cluster: MemoryCluster
) -> None:
    environment.run("-W", "ignore", "-c", FORKS_AND_ENDS, raftcoord_cluster.address)
    with raftcoord_cluster.client() as client:
        assert client.ring("tooz/g").members() == {}
        assert not client.lock("tooz/volume-7").locked()


def test_only_leave_group_removes_another_coordinator_with_the_same_id(
    environment: Environment, raftcoord_cluster: MemoryCluster
) -> None:
    environment.run("-W", "ignore", "-c", SHARES_ITS_ID, raftcoord_cluster.address)


def test_request_timeout_ends_calls_to_a_silent_node(environment: Environment) -> None:
    assert environment.run("-W", "ignore", "-c", SILENT_NODE).count("request_timeout") == 3


def test_a_secured_node_is_reached_by_the_options_of_the_url(
    environment: Environment, tmp_path: Path
) -> None:
    cluster = LocalCluster(tmp_path, fake=False)
    try:
        cluster.up("--secure", "--nodes", "1")
        address, ca = f"localhost:{cluster.port}", ClusterLayout(cluster.folder).authority
        credential = tmp_path / "credential"
        with Client(f"https://{address}", ca=ca) as client:
            begun = client._core.request("POST", "/v1/access:begin", {"identity": "root"}).value
        credential.write_text(f"{begun['credential']}\n", "utf-16")  # as PowerShell saves it
        output = environment.run("-W", "ignore", "-c", PROGRAM, address, str(ca), str(credential))
        assert output == "used\n"
    finally:
        cluster.close()
