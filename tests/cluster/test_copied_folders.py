"""Real nodes that start on a copy of their folder, on a shortened journal, or empty with --init."""

import shutil
import signal
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from cluster.harness.waiting import wait_for
from raftcoord.local.data.layout import free_port
from raftcoord.shared import system
from tests.cluster.own_nodes import NAMES, NodeProcess, OwnNodes, request
from tests.released import LATEST, released_build

pytestmark = pytest.mark.slow


@pytest.fixture
def nodes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[OwnNodes]:
    monkeypatch.setenv("RAFTCOORD_RAFT_SEGMENT_BYTES", str(1 << 20))
    with closing(OwnNodes(tmp_path)) as made:
        yield made


def acquire(nodes: OwnNodes, name: str, lock: str) -> int:
    """Acquire a lock through a node, as an owner with that node's name. Return the status."""
    return nodes.ask(name, f"/v1/locks/{lock}/acquire", {"owner": name, "ttl": 600})[0]


def is_held(nodes: OwnNodes, name: str, lock: str) -> bool:
    return nodes.ask(name, f"/v1/locks/{lock}/acquire", {"owner": "rival", "ttl": 600})[0] == 409


def refusal(nodes: OwnNodes, *flags: str) -> str:
    nodes.start("n1", flags=flags)
    status, output = nodes.running.pop("n1").ended()
    assert status == 65, output
    return output


def move_by_copying(data: Path) -> Path:
    """Put a copy in the folder's place, and return where the original is."""
    original = data.rename(data.with_name("original"))
    shutil.copytree(original, data)
    return original


def test_a_copy_of_a_crashed_node_starts_only_after_the_named_remedy(nodes: OwnNodes) -> None:
    if system.birth_time(str(nodes.folder)) is None:
        pytest.skip("the file system has no birth times")
    nodes.begin("n1")
    assert acquire(nodes, "n1", "payroll") == 200
    nodes.stop("n1")
    data = nodes.folder / "data-n1"
    move_by_copying(data)
    assert "journal/running-* and start again" in refusal(nodes, "--check")
    assert "journal/running-* and start again" in refusal(nodes)
    for mark in data.glob("journal/running-*"):
        mark.unlink()
    nodes.start("n1")
    nodes.ready("n1")
    assert is_held(nodes, "n1", "payroll")


def test_a_stopped_node_starts_on_a_copy_but_not_on_a_shortened_journal(nodes: OwnNodes) -> None:
    nodes.begin("n1")
    nodes.stop("n1", how=signal.SIGTERM)
    data = nodes.folder / "data-n1"
    original = move_by_copying(data)
    nodes.start("n1")
    nodes.ready("n1")
    assert acquire(nodes, "n1", "payroll") == 200
    nodes.stop("n1", how=signal.SIGTERM)
    for file in original.glob("journal/*.log"):
        shutil.copyfile(file, data / "journal" / file.name)
    assert "but was once longer" in refusal(nodes)


def acquire_at_development_node(folder: Path, lock: str, end: signal.Signals) -> int:
    """Start the node, acquire a lock as a new owner, and end the node. Return the status."""
    port = free_port(1)
    node = NodeProcess(folder, "--dev", "--data", "data", "--port", str(port), fork_as="n1")
    try:
        node.ready(port)
        return request(port, f"/v1/locks/{lock}/acquire", {"owner": str(port), "ttl": 600})[0]
    finally:
        node.signal(end)
        node.ended()


def test_a_development_node_starts_on_any_copy(tmp_path: Path) -> None:
    assert acquire_at_development_node(tmp_path, "a", signal.SIGKILL) == 200
    original = move_by_copying(tmp_path / "data")
    check = NodeProcess(tmp_path, "--dev", "--data", "data", "--port", str(free_port(1)), "--check")
    assert check.ended()[0] == 0
    assert acquire_at_development_node(tmp_path, "a", signal.SIGTERM) == 409
    shutil.copytree(original, tmp_path / "data", dirs_exist_ok=True)
    assert acquire_at_development_node(tmp_path, "a", signal.SIGKILL) == 409


def problems(nodes: OwnNodes, name: str) -> str:
    try:
        return str(nodes.ask(name, "/v1/cluster")[1])
    except OSError:
        return ""


def test_an_emptied_member_with_init_waits_for_the_one_that_has_all_writes(nodes: OwnNodes) -> None:
    nodes.begin(*NAMES)
    nodes.stop("n3")
    nodes.leader()
    assert acquire(nodes, "n2", "payroll") == 200
    nodes.stop("n1", "n2")
    shutil.rmtree(nodes.folder / "data-n2")
    nodes.start("n2", "n3", flags=("--init",))
    for name in ("n2", "n3"):
        wait_for(lambda name=name: "began-empty" in problems(nodes, name), f"the health of {name}")
        assert "damaged" not in problems(nodes, name)
    nodes.start("n1", flags=("--init",))
    nodes.ready(*NAMES)
    assert is_held(nodes, "n3", "payroll")
    # The cluster still has its reply to the first request of the lost folder.
    assert acquire(nodes, "n2", "invoices") == 200
    assert is_held(nodes, "n3", "invoices")


def test_the_emptied_founder_of_a_grown_cluster_founds_no_second_one(nodes: OwnNodes) -> None:
    ports = nodes.ports
    nodes.begin("n1")
    nodes.ports = ports
    nodes.configure(["n2", "n3"])
    nodes.start("n2", "n3", flags=("--join",))
    nodes.ready(*NAMES)
    assert nodes.command("cluster", "show", "--voters", "3", "--wait", "60s").exit_code == 0
    nodes.stop("n1")
    shutil.rmtree(nodes.folder / "data-n1")
    nodes.start("n1", flags=("--init", "--peers-host", "0.0.0.0", "--allow-plaintext"))
    wait_for(lambda: "began-empty" in problems(nodes, "n1"), "the abstention")
    assert nodes.status("n1")["leader"] != "n1"


def test_the_last_release_opens_a_journal_that_began_late_and_abstains(nodes: OwnNodes) -> None:
    old = released_build(LATEST)
    nodes.configure()
    nodes.start("n1", "n2", flags=("--init",), build=old)
    nodes.ready("n1", "n2")
    assert acquire(nodes, "n1", "payroll") == 200
    nodes.stop("n1")
    nodes.start("n3", flags=("--init",))
    wait_for(lambda: "began-empty" in problems(nodes, "n3"), "the abstention")
    wait_for(lambda: len(list(nodes.folder.glob("data-n3/journal/*.log"))) > 2, "the next file")
    nodes.stop("n3", how=signal.SIGTERM)
    nodes.start("n3", build=old)
    wait_for(lambda: "last-record-damaged" in problems(nodes, "n3"), "the release's abstention")
    nodes.start("n1", build=old)
    nodes.ready(*NAMES)
    assert is_held(nodes, "n3", "payroll")
