"""Real nodes under write load whose folders are deleted or moved."""

import os
import resource
import shutil
import signal
import tempfile
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from itertools import count
from pathlib import Path

import pytest

from cluster.harness.waiting import wait_for
from raftcoord.client import Client
from raftcoord.consensus.environment import RealDisk
from raftcoord.consensus.storage.segments import Watermark
from raftcoord.consensus.storage.snapshots import Snapshots
from raftcoord.errors import RaftcoordError
from tests.cluster.own_nodes import NAMES, OwnNodes
from tests.platforms import require_linux

pytestmark = pytest.mark.slow


@pytest.fixture
def nodes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[OwnNodes]:
    monkeypatch.setenv("RAFTCOORD_RAFT_SEGMENT_BYTES", str(1 << 20))
    with closing(OwnNodes(tmp_path)) as made:
        yield made


def client_of(nodes: OwnNodes) -> Client:
    return Client([f"127.0.0.1:{http}" for _, http in nodes.ports.values()], retry_timeout=2)


def begin_idle_node(nodes: OwnNodes) -> None:
    """Start n1 alone, and wait until its files keep their names, so that they can be copied."""
    nodes.begin("n1")
    wait_for(lambda: nodes.status("n1")["counters"]["snapshots"], "the first snapshot")
    wait_for(lambda: not any(nodes.folder.glob("data-n1/*/*.tmp")), "the temporary files to go")


@contextmanager
def load(nodes: OwnNodes) -> Iterator[list[int]]:
    """Fill a journal file with every 20 writes. Yield the numbers of the acknowledged ones."""
    written: list[int] = []
    stop = threading.Event()

    def write() -> None:
        with client_of(nodes) as client:
            for number in count():
                with suppress(RaftcoordError):
                    client.keys.put("last", f"{number} ".ljust(50_000))
                    written.append(number)
                if stop.is_set():
                    return

    writer = threading.Thread(target=write)
    writer.start()
    try:
        wait_for(lambda: len(written) > 30, "the first writes")
        yield written
    finally:
        stop.set()
        writer.join()


def restart_keeps(nodes: OwnNodes, written: list[int]) -> None:
    nodes.stop(*nodes.running)
    nodes.start(*nodes.ports)
    nodes.ready(*nodes.ports)
    with client_of(nodes) as client:
        assert int(client.keys.get("last")) >= written[-1]


def has_healed(nodes: OwnNodes, name: str) -> bool:
    assert nodes.running[name].alive, nodes.running[name].log.read_text()
    status = nodes.status(name)
    return status["counters"]["damaged_files"] > 0 and not status["damaged"]


@pytest.mark.parametrize("folder", ["", "journal"])
def test_busy_nodes_heal_their_deleted_folders(nodes: OwnNodes, folder: str) -> None:
    nodes.begin(*NAMES)
    with load(nodes) as written:
        for name in NAMES:
            # The node may add a file meanwhile, so that the folder itself stays.
            shutil.rmtree(nodes.folder / f"data-{name}" / folder, ignore_errors=True)
        before = len(written)
        wait_for(lambda: all(has_healed(nodes, name) for name in NAMES), "the repairs")
        wait_for(lambda: len(written) > before + 60, "further writes")
    assert nodes.command("cluster", "can-stop", "--wait", "20s").exit_code == 0
    assert not any(RealDisk().lock(f"{nodes.folder}/data-{name}/lock") for name in NAMES)
    restart_keeps(nodes, written)


@contextmanager
def frozen(nodes: OwnNodes, name: str) -> Iterator[None]:
    """Keep a node from seeing the steps in between."""
    os.kill(nodes.running[name].pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(nodes.running[name].pid, signal.SIGCONT)


@pytest.mark.parametrize("leaves_mount_point", [False, True])
def test_busy_node_waits_for_its_moved_folder(nodes: OwnNodes, leaves_mount_point: bool) -> None:
    nodes.begin("n1")
    journal, elsewhere = nodes.folder / "data-n1/journal", nodes.folder / "elsewhere"
    with load(nodes) as written:
        journal.rename(elsewhere)
        if leaves_mount_point:
            journal.mkdir()
        log = nodes.running["n1"].log
        wait_for(lambda: "moved or unmounted" in log.read_text(), "the remedy")
        if not leaves_mount_point:
            wait_for(lambda: not nodes.status("n1")["ready"], "the node to turn unready")
        before = len(written)
        elsewhere.rename(journal)  # fails if the node has written beneath the mount point
        wait_for(lambda: len(written) > before + 30, "further writes")
    restart_keeps(nodes, written)


def test_busy_nodes_continue_in_copies_on_another_disk(nodes: OwnNodes) -> None:
    """As after `mv data /big/ && ln -s /big/data data`."""
    if not os.access("/dev/shm", os.W_OK):
        pytest.skip("no tmpfs can be mounted")
    nodes.begin(*NAMES)
    with tempfile.TemporaryDirectory(dir="/dev/shm") as big:
        with load(nodes) as written:
            for name in NAMES:
                data = nodes.folder / f"data-{name}"
                with frozen(nodes, name):
                    data.symlink_to(shutil.move(data, big))
            before = len(written)
            wait_for(lambda: all(has_healed(nodes, name) for name in NAMES), "the repairs")
            wait_for(lambda: len(written) > before + 60, "further writes")
        restart_keeps(nodes, written)
        nodes.close()


def test_node_that_stops_before_it_notices_a_stale_copy_does_not_start_on_it(
    nodes: OwnNodes,
) -> None:
    begin_idle_node(nodes)
    data, copy, away = (nodes.folder / name for name in ("data-n1", "copy", "away"))
    shutil.copytree(data, copy)
    with client_of(nodes) as client:
        client.keys.put("last", "1")
    with frozen(nodes, "n1"):
        data.rename(away)
        copy.rename(data)
        nodes.running["n1"].signal(signal.SIGTERM)
    assert nodes.running["n1"].ended()[0] == 0
    nodes.start("n1")
    status, output = nodes.running.pop("n1").ended()
    assert (status, "If the original folder exists, put it back" in output) == (65, True), output
    shutil.copytree(away, data, dirs_exist_ok=True)
    restart_keeps(nodes, [1])


def test_node_without_a_free_descriptor_notices_its_replaced_file(nodes: OwnNodes) -> None:
    require_linux("prlimit")
    nodes.begin("n1")
    node, copy = nodes.running["n1"], nodes.folder / "copy"
    with frozen(nodes, "n1"):
        resource.prlimit(node.pid, resource.RLIMIT_NOFILE, (3, 3))
        for path in list((nodes.folder / "data-n1/journal").glob("*.log")):
            shutil.copy(path, copy)
            copy.rename(path)
    wait_for(lambda: "acknowledges no writes" in node.log.read_text(), "the suspension", 15)


def test_emptied_node_that_stops_during_its_repair_rejoins(nodes: OwnNodes) -> None:
    nodes.begin(*NAMES)
    data = nodes.folder / "data-n3"
    nodes.stop("n3")
    shutil.rmtree(data)
    half_repair(data)
    nodes.start("n3", flags=("--init",))
    assert nodes.running.pop("n3").ended()[0] == 66, "it would vote again under its old identity"
    nodes.start("n3", flags=("--auto",))
    nodes.ready("n3")
    assert nodes.command("cluster", "can-stop", "--wait", "20s").exit_code == 0


def test_unfinished_repairs_found_no_new_cluster_over_a_snapshot(nodes: OwnNodes) -> None:
    nodes.configure()
    for name in NAMES:
        half_repair(nodes.folder / f"data-{name}")
    nodes.start(*NAMES, flags=("--auto",))
    wait_for(lambda: any(not node.alive for node in nodes.running.values()), "a refusal")
    status, output = next(node for node in nodes.running.values() if not node.alive).ended()
    assert (status, "its journal is gone" in output) == (66, True), output
    assert len(list(nodes.folder.glob("data-*/snapshots/*.snap"))) == len(NAMES)


def half_repair(data: Path) -> None:
    """Leave what a node has written just before it replaces its deleted journal."""
    for folder in ("journal", "snapshots"):
        (data / folder).mkdir(parents=True)
    (data / "journal" / Watermark(7, 4_000).name).touch()
    (data / "journal/journal-00000007.log.tmp").write_bytes(bytes(4_096))
    (data / "journal/journal-00000009.log").write_bytes(bytes(4_096))
    (data / "snapshots" / Snapshots.name(50, 1)).touch()


def test_can_stop_does_not_count_an_idle_node_whose_folder_is_moved(nodes: OwnNodes) -> None:
    nodes.begin(*NAMES)
    data = nodes.folder / "data-n3"
    data.rename(nodes.folder / "elsewhere")
    wait_for(lambda: nodes.status("n3")["damaged"], "the damage to be found", 10)
    assert "n3 has a damaged file" in nodes.command("cluster", "can-stop", "n1").output
    (nodes.folder / "elsewhere").rename(data)
    assert nodes.command("cluster", "can-stop", "--wait", "20s").exit_code == 0


def test_node_writes_a_snapshot_after_its_snapshot_folder_was_deleted(
    nodes: OwnNodes,
) -> None:
    begin_idle_node(nodes)
    snapshots = nodes.folder / "data-n1/snapshots"
    shutil.rmtree(snapshots)
    wait_for(snapshots.exists, "the new folder", 10)
    saved = nodes.command("snapshot", "save", str(nodes.folder / "a.snap"), at=["n1"])
    assert saved.exit_code == 0, saved.output


@pytest.mark.parametrize("is_deleted", [False, True], ids=["moved", "deleted"])
def test_node_notices_a_copy_in_the_place_of_its_folder(nodes: OwnNodes, is_deleted: bool) -> None:
    """All files exist, and the copy lacks whatever the node acknowledges from then on."""
    begin_idle_node(nodes)
    data, copy, away = (nodes.folder / name for name in ("data-n1", "copy", "away"))
    shutil.copytree(data, copy)
    with client_of(nodes) as client:
        client.keys.put("last", "1")
    with frozen(nodes, "n1"):
        data.rename(away)
        copy.rename(data)
        if is_deleted:
            shutil.rmtree(away)
    # The verification would find the difference too, but only after its pause of a minute.
    wait_for(lambda: nodes.status("n1")["counters"]["damaged_files"], "the damage to be found", 15)
    if not is_deleted:
        assert nodes.status("n1")["damaged"]
        data.rename(copy)
        away.rename(data)
    wait_for(lambda: not nodes.status("n1")["damaged"], "the repair")
    restart_keeps(nodes, [1])
