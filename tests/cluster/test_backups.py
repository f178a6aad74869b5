"""Backups of a real cluster, and new clusters made from them."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from raftcoord.machine.successor import LEAP
from tests.cluster.harness import LocalCluster
from tests.cluster.helpers import backup
from tests.cluster.load import Load, answered, ask, listed

Made = Callable[[], LocalCluster]


@pytest.fixture
def another(tmp_path: Path) -> Iterator[Made]:
    """Yield a factory of clusters."""
    made: list[LocalCluster] = []

    def make() -> LocalCluster:
        made.append(LocalCluster(tmp_path / str(len(made)), fake=False))
        return made[-1]

    yield make
    for cluster in made:
        cluster.close()


def test_a_backup_under_load_makes_a_new_cluster(another: Made, tmp_path: Path) -> None:
    old, file = another(), tmp_path / "kept.snap"
    old.folder.mkdir(parents=True)
    (old.folder / "settings.toml").write_text("[raft]\nsnapshot_bytes = 65536\nkeep_entries = 10\n")
    old.up()
    ask(old.port, "PUT", "/v1/rings/cache/members/a", {})
    ask(old.port, "PUT", "/v1/keys/offset", {"value": 1})
    ask(old.port, "PUT", "/v1/keys/secret", {"value": "a deleted password"})
    ask(old.port, "DELETE", "/v1/keys/secret")
    load = Load(old)
    load.more()
    before = dict(load.granted)
    backup("save", str(file), "--nodes", f"127.0.0.1:{old.port + 1}")
    load.more()
    load.end()
    ring = ask(old.port, "PUT", "/v1/rings/cache/members/b", {})
    lost = ask(old.port, "PUT", "/v1/keys/offset", {"value": 2})
    assert b"a deleted password" not in file.read_bytes()
    summary = backup("show", str(file), "--json")
    assert '"locks": 0' not in summary
    assert '"keys": 1' in summary
    assert set(listed(old.port, "held-")) >= set(before), "the backup must not fail any request"

    new = another()
    new.up("--restore", str(file))
    closed = ask(new.port, "GET", "/v1/locks?prefix=held-&limit=1000")["locks"]
    assert all(lock["opens_in"] and not lock["holders"] for lock in closed)
    highest = max(load.tokens)
    lock = f"/v1/locks/{next(iter(before))}"
    acquire = {"owner": "me", "ttl": 60}
    assert answered(new.port + 1, "POST", f"{lock}/acquire", acquire).body["type"] == "lock-held"
    ask(new.port, "DELETE", lock)
    token = ask(new.port + 1, "POST", f"{lock}/acquire", acquire)
    assert highest + LEAP / 2 < token["token"]
    cache = ask(new.port + 2, "GET", "/v1/rings/cache")
    assert ([member["id"] for member in cache["members"]], cache["version"] > ring["version"]) == (
        ["a"],
        True,
    )
    assert ask(new.port, "GET", "/v1/keys/offset")["value"] == 1
    assert ask(new.port, "PUT", "/v1/keys/offset", {"value": 3})["version"] > lost["version"]
    status = ask(new.port, "GET", "/v1/status")
    assert status["ancestors"][0]["cluster"] == old.status()["cluster"] != status["cluster"]
    leader = new.status()["leader"]
    new.run("kill", leader)
    survivor = new.port + (1 if leader == "n1" else 0)
    held = ask(survivor, "GET", lock)["holders"]
    assert held[0]["token"] == token["token"]


def test_a_second_restore_of_a_backup_issues_higher_tokens(another: Made, tmp_path: Path) -> None:
    file, tokens = str(tmp_path / "kept.snap"), []
    for flags in ((), ("--restore", file), ("--restore", file)):
        cluster = another()
        cluster.up("--nodes", "1", *flags)
        lock = f"/v1/locks/{len(tokens)}"
        grant = ask(cluster.port, "POST", f"{lock}/acquire", {"owner": "me", "ttl": 60})
        tokens.append(grant["token"])
        if not flags:
            backup("save", file, "--nodes", f"127.0.0.1:{cluster.port}")
    assert 1 == tokens[0] < tokens[1] < tokens[2] < 2**53


def test_a_restore_that_was_interrupted_goes_on_and_never_begins_empty(
    another: Made, tmp_path: Path
) -> None:
    file = tmp_path / "kept.snap"
    old = another()
    old.up("--nodes", "1")
    ask(old.port, "PUT", "/v1/rings/cache/members/a", {})
    backup("save", str(file), "--nodes", f"127.0.0.1:{old.port}")
    whole = file.read_bytes()

    new = another()
    words = ["--port", str(new.port)]
    file.write_bytes(whole[:-20])
    assert "ends before its end mark" in new.refused("up", *words, "--restore", str(file))
    assert "ends before its end mark" in new.refused("up"), "it does not begin without it"
    assert "cannot be read" in new.refused("up", "--restore", str(tmp_path / "other"))
    file.write_bytes(whole)
    new.environment["RAFTCOORD_NODE_DATA"] = str(tmp_path / "elsewhere")  # for a node run by hand
    new.start("--restore", str(file)).shows("3 of 3 nodes are ready")
    assert not (new.folder / "backup.snap").exists()
    members = ask(new.port + 2, "GET", "/v1/rings/cache")["members"]
    assert [member["id"] for member in members] == ["a"]
    new.run("down")
    assert "holds a cluster already" in new.refused("up", "--restore", str(file))


def test_failed_backup_keeps_the_existing_file(tmp_path: Path) -> None:
    file = tmp_path / "kept.snap"
    file.write_bytes(b"an older one")
    backup("save", str(file), "--nodes", "127.0.0.1:1", code=69)
    assert [path.name for path in tmp_path.iterdir()] == ["kept.snap"]
    assert file.read_bytes() == b"an older one"
    backup("show", str(file), code=65)
