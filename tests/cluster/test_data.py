"""A node that had data is never initialized again, after any crash or removal."""

from __future__ import annotations

import itertools
import json
import random
import shutil
import signal
import tomllib
from pathlib import Path

import pytest

from raftcoord.local.data.folder import DataFolder, held
from raftcoord.local.data.layout import ClusterLayout, NodeLayout, free_port, is_free
from raftcoord.local.data.settings import add_settings
from raftcoord.local.data.state import State
from raftcoord.local.errors import ClusterError
from tests.cluster.harness import LocalCluster


def stop(cluster: LocalCluster) -> None:
    cluster.screens[-1].process.send_signal(signal.SIGTERM)
    assert cluster.screens[-1].end() == 0


def test_a_node_whose_data_is_gone_stays_down_until_it_rejoins(cluster: LocalCluster) -> None:
    cluster.up()
    stop(cluster)
    shutil.rmtree(cluster.folder / "n2")
    screen = cluster.start()
    screen.shows("2 of 3 nodes are ready")
    assert f"`python3 -m cluster rejoin 2 --data {cluster.folder}` brings it back" in screen.text
    assert "may have voted before" in cluster.refused("start", "2")
    assert cluster.starts("n2") == ["--init"], "it was not even tried"

    assert "n2 is a voter again" in cluster.run("rejoin", "2").stdout
    assert cluster.starts("n2") == ["--init", "--join"]
    cluster.run("stop", "2")
    cluster.run("start", "2")
    assert cluster.starts("n2") == ["--init", "--join", ""]
    assert "there is nothing to rejoin" in cluster.refused("rejoin", "2")


def test_rejoin_sets_old_data_aside_and_removes_nothing(cluster: LocalCluster) -> None:
    cluster.up()
    cluster.run("stop", "3")
    (cluster.folder / "n3" / "journal" / "1").write_text("damaged")
    done = cluster.run("rejoin", "3")
    assert "its old data is now in n3.aside-1" in done.stdout
    assert (cluster.folder / "n3.aside-1" / "journal" / "1").read_text() == "damaged"


def test_a_wiped_node_is_not_initialised(cluster: LocalCluster) -> None:
    cluster.up()
    assert "n2 runs" in cluster.refused("wipe", "2", "--yes")
    cluster.run("stop", "2")
    assert "pass --yes" in cluster.refused("wipe", "2")
    cluster.run("wipe", "2", "--yes")
    assert "rejoin 2" in cluster.refused("start", "2")


def test_cluster_ends_when_its_folder_is_deleted(cluster: LocalCluster) -> None:
    cluster.up()
    shutil.rmtree(cluster.folder.rename(cluster.folder.with_name("deleted")))
    assert cluster.screens[-1].end() == 0
    assert not cluster.folder.exists()
    cluster.up()
    assert cluster.starts("n1") == ["--init"]


def test_wipe_removes_what_up_made_and_nothing_else(cluster: LocalCluster) -> None:
    cluster.up()
    stop(cluster)
    (cluster.folder / "notes.txt").write_text("mine")
    (cluster.folder / "started").unlink()
    (cluster.folder / "leader").unlink()
    assert "pass --yes" in cluster.refused("wipe")
    cluster.run("wipe", "--yes")
    assert [entry.name for entry in cluster.folder.iterdir()] == ["notes.txt"]
    assert "nothing to wipe" in cluster.run("wipe", "--yes").stdout
    cluster.up()
    assert cluster.starts("n1") == ["--init"]


class Folder:
    """A data folder without processes, for checking the nodes' start flags."""

    def __init__(self, folder: Path) -> None:
        self.places = ClusterLayout(folder / "cluster")

    def start(self) -> dict[str, str]:
        with held(self.places, make=True) as folder:
            folder.prepare(folder.settle(None, None))
            return {node.id: self._flags(folder, node) for node in folder.nodes()}

    def _flags(self, folder: DataFolder, node: NodeLayout) -> str:
        try:
            return " ".join(folder.start_flags(node))
        except ClusterError as problem:
            return "rejoin" if "rejoin" in str(problem) else str(problem)

    def write(self, node: str, name: str = "journal/1") -> None:
        file = self.places.folder / node / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text("data")


def test_killed_before_a_node_wrote_its_first_byte_it_is_initialised_the_next_time(
    tmp_path: Path,
) -> None:
    folder = Folder(tmp_path)
    assert folder.start() == {"n1": "--init", "n2": "--init", "n3": "--init"}
    folder.write("n1")
    folder.write("n2", "lock")
    folder.write("n2", "journal/1.tmp")
    assert folder.start() == {"n1": "", "n2": "--init", "n3": "--init"}
    folder.write("n2")
    folder.write("n3")
    assert folder.start() == {"n1": "", "n2": "", "n3": ""}
    shutil.rmtree(folder.places.folder / "n3" / "journal")
    assert folder.start() == {"n1": "", "n2": "", "n3": "rejoin"}


def test_a_crash_during_the_start_never_causes_a_second_init(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Crash the start after each disk operation and repeat it, with and without node data.

    A node that has written data must never get --init on an empty folder.
    """
    for steps in itertools.count(1):
        folder = Folder(tmp_path / str(steps))
        cut = Cut(monkeypatch, steps)
        with cut:
            folder.start()
        if not cut.happened:
            break
        first = folder.start()
        assert set(first.values()) == {"--init"}, "no node had data"
        for node in first:
            folder.write(node)
        assert set(folder.start().values()) == {""}
        shutil.rmtree(folder.places.folder / "n1")
        assert folder.start() == {"n1": "rejoin", "n2": "", "n3": ""}
    assert steps > 3


class Cut:
    """Simulated crash at the n-th call that changes the disk."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, steps: int) -> None:
        self.monkeypatch = monkeypatch
        self.left = steps
        self.happened = False

    def __enter__(self) -> None:
        import os

        for name in ("replace", "fsync", "mkdir"):
            self.monkeypatch.setattr(os, name, self._counted(getattr(os, name)))

    def _counted(self, call):  # type: ignore[no-untyped-def]
        def counted(*arguments, **named):  # type: ignore[no-untyped-def]
            self.left -= 1
            if self.left == 0:
                self.happened = True
                raise Killed
            return call(*arguments, **named)

        return counted

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> bool:
        self.monkeypatch.undo()
        return kind is Killed


class Killed(BaseException):
    pass


def test_when_all_data_is_gone_nothing_starts(tmp_path: Path) -> None:
    folder = Folder(tmp_path)
    folder.start()
    for node in ("n1", "n2", "n3"):
        folder.write(node)
    folder.start()
    for node in ("n1", "n2", "n3"):
        shutil.rmtree(folder.places.folder / node)
    with pytest.raises(ClusterError, match="all of it is gone"):
        folder.start()


def test_data_without_its_state_is_not_taken_for_a_new_cluster(tmp_path: Path) -> None:
    folder = Folder(tmp_path)
    folder.start()
    folder.write("n2")
    folder.places.state.unlink()
    with pytest.raises(ClusterError, match=r"holds data of n2 but no state\.json"):
        folder.start()


@pytest.mark.parametrize("text", ["", "[]", "{}", '{"stages": {"n1": "made"}}', "\x00"])
def test_a_damaged_state_is_one_sentence(tmp_path: Path, text: str) -> None:
    folder = Folder(tmp_path)
    folder.start()
    folder.places.state.write_text(text)
    with pytest.raises(ClusterError, match="is damaged or of another version"):
        folder.start()


def test_an_interrupted_wipe_must_be_finished(tmp_path: Path) -> None:
    folder = Folder(tmp_path)
    folder.start()
    state = json.loads(folder.places.state.read_text())
    folder.places.state.write_text(json.dumps({**state, "wiping": True}))
    with pytest.raises(ClusterError, match="wipe --yes"):
        folder.start()
    with held(folder.places) as data:
        data.wipe()
    assert not folder.places.folder.exists()
    assert State.read(folder.places.state) is None


def test_reserved_ports_are_not_reused(monkeypatch: pytest.MonkeyPatch) -> None:
    """Ports stay reserved even while no node listens on them."""
    first, draw = free_port(3), random.randrange
    drawn = iter((first,))
    monkeypatch.setattr(random, "randrange", lambda *among: next(drawn, 0) or draw(*among))
    assert free_port(3) != first
    assert next(drawn, None) is None, "it was drawn"
    assert is_free(first)


def test_a_users_settings_are_in_every_nodes_configuration(tmp_path: Path) -> None:
    """Settings are also merged into the generated sections."""
    places = ClusterLayout(tmp_path)
    http = '[http]  # callers\nsimple_protocol = false\nhosts = ["a"]\n'
    places.settings.write_text(f"# mine\n{http}\n[raft]\nheartbeat = 0.1\n")
    with held(places, make=True) as folder:
        folder.prepare(State.fresh(3, 8080))
        for node in folder.nodes():
            config = tomllib.loads(node.config.read_text())
            assert config["http"] == {
                "host": "127.0.0.1",
                "port": node.port,
                "simple_protocol": False,
                "hosts": ["a"],
            }
            assert config["raft"] == {"heartbeat": 0.1}


@pytest.mark.parametrize(
    "content",
    [
        b"\xef\xbb\xbf[http]\r\netcd_protocol = true\r\n",
        "[http]\r\netcd_protocol = true".encode("utf-16"),
        b"http.etcd_protocol = true",
        b"  [ http ]\r  etcd_protocol = true\r",
        b'"http" = { etcd_protocol = true }',
    ],
)
def test_settings_may_have_any_form_of_toml(tmp_path: Path, content: bytes) -> None:
    places = ClusterLayout(tmp_path)
    places.settings.write_bytes(content)
    with held(places, make=True) as folder:
        folder.prepare(State.fresh(1, 8080))
        config = tomllib.loads(folder.nodes()[0].config.read_text())
    assert config["http"] == {"host": "127.0.0.1", "port": 8080, "etcd_protocol": True}


def test_settings_reach_the_nodes_unchanged() -> None:
    text = r"""
    top = [1, -inf, 1e22, 2026-01-02T03:04:05Z, 03:04:05, {"a b" = [false]}]
    "a.b".c = "C:\\ö \"\U0001F600\" \u007f\n"
    [empty]
    """
    settings = tomllib.loads(text)
    assert tomllib.loads(add_settings("", settings, Path("settings.toml"))) == settings


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (b"http.port = 7", "remove http.port"),
        (b"http = 7", "remove http,"),
        (b"# mine\n[http\n", "line 2,"),
        (b"\n\n# K\xf6ln", "line 3 is not UTF-8"),
        ("log.level = \u201cinfo\u201d".encode(), "LEFT DOUBLE QUOTATION MARK"),
        (b"callbacks.allow = []", "has its own"),
    ],
)
def test_unusable_settings_name_the_cause(tmp_path: Path, content: bytes, cause: str) -> None:
    places = ClusterLayout(tmp_path)
    places.settings.write_bytes(content)
    with held(places, make=True) as folder, pytest.raises(ClusterError, match=cause):
        folder.prepare(State.fresh(1, 8080), callbacks=True)
