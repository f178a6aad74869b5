"""Nodes of the latest release that are upgraded one by one under load, and one that goes back."""

from __future__ import annotations

import shlex
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import ExitStack, suppress
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from cluster.harness.waiting import PATIENCE
from raftcoord.cli import main
from raftcoord.client import Client
from raftcoord.commands import LEVELS
from raftcoord.errors import Forbidden
from raftcoord.local.commands.up import PROGRAM
from raftcoord.local.http import NoResponse, Reply
from tests.cluster.build_node import CHECKPOINT
from tests.cluster.etcd_client import EtcdClient
from tests.cluster.harness import LocalCluster, wait_for
from tests.cluster.helpers import BUILD
from tests.cluster.load import IDLE_PAUSE, answered
from tests.cluster.stored_data import is_kept
from tests.cluster.teams import Team
from tests.released import LATEST, released_build

NUMBERS = (1, 2, 3)
NEWEST = LEVELS.highest
SAGA = {"participants": ["a"], "ask": "in_order", "timeout": 3600}


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    made = LocalCluster(tmp_path, fake=False)
    made.environment[PROGRAM] = shlex.join([*BUILD, str(released_build(LATEST))])
    made.folder.mkdir()
    (made.folder / "settings.toml").write_text("[http]\netcd_protocol = true\n")
    yield made
    made.close()


def ask(cluster: LocalCluster, number: int, method: str, path: str, body: Any = None) -> Reply:
    return answered(cluster.port + number - 1, method, path, body)


def levels(cluster: LocalCluster, number: int) -> tuple[int, int]:
    status = ask(cluster, number, "GET", "/v1/status").body
    return status["level"], status["knows_level"]


def wait_for_level(cluster: LocalCluster, level: int) -> None:
    wait_for(lambda: {levels(cluster, n) for n in NUMBERS} == {(level, level)}, f"level {level}")


def exchange(cluster: LocalCluster, number: int, *, new: bool) -> None:
    cluster.run("stop", str(number))
    mark = cluster.folder / f"n{number}.new"
    mark.touch() if new else mark.unlink()
    cluster.run("start", str(number), code=None)


def can_stop(cluster: LocalCluster, *words: str, at: int = 1) -> Result:
    address = f"127.0.0.1:{cluster.port + at - 1}"
    return CliRunner().invoke(main, ["cluster", "can-stop", *words, "--nodes", address])


def wait_until_safe(cluster: LocalCluster, *members: str) -> None:
    verdict = can_stop(cluster, *members, "--wait", "2m")
    assert verdict.exit_code == 0, verdict.output


def upgrade_when_safe(cluster: LocalCluster, number: int) -> None:
    """Upgrade a node once `cluster can-stop` allows it. It must not allow a second one."""
    wait_until_safe(cluster, f"n{number}")
    cluster.run("stop", str(number))
    other = number % 3 + 1
    verdict = can_stop(cluster, f"n{other}", at=other)
    assert verdict.exit_code == 1, verdict.output
    assert f"n{number} does not answer" in verdict.output
    (cluster.folder / f"n{number}.new").touch()
    cluster.run("start", str(number))


def revision(cluster: LocalCluster) -> int:
    """Return the highest revision of the nodes that respond."""
    found = [0]
    for number in NUMBERS:
        with suppress(NoResponse):
            found.append(ask(cluster, number, "GET", "/v1/status").body["revision"])
    return max(found)


def has_reached(cluster: LocalCluster, number: int, revision: int) -> bool:
    return bool(ask(cluster, number, "GET", "/v1/status").body["revision"] >= revision)


def stopped(cluster: LocalCluster) -> list[str]:
    """Return the nodes that exited because of a digest mismatch."""
    files = [cluster.folder / f"n{number}.log" for number in NUMBERS]
    return [
        file.stem for file in files if "its state differs from the majority's" in file.read_text()
    ]


class Load:
    """A thread that calls `step` with rising numbers. An error in it fails the test."""

    def __init__(self, cluster: LocalCluster, step: Callable[[int], None]) -> None:
        self._cluster = cluster
        self._over = threading.Event()
        self._pause = IDLE_PAUSE
        self._result: Future[None] = Future()
        threading.Thread(target=self._run, args=(step,), daemon=True).start()

    def _run(self, step: Callable[[int], None]) -> None:
        try:
            for turn in count(1):
                if self._over.wait(self._pause):
                    break
                step(turn)
        except Exception as error:  # noqa: BLE001  # raised again in the test's thread
            self._result.set_exception(error)
        else:
            self._result.set_result(None)

    def goes_on(self) -> None:
        """Run at the full rate until the members could compare their states twice."""
        target = revision(self._cluster) + 2 * CHECKPOINT
        self._pause = 0.0
        wait_for(
            lambda: self._result.done() or revision(self._cluster) > target, "the load to go on"
        )
        self._pause = IDLE_PAUSE
        assert not self._result.done(), self._result.result()

    def close(self) -> None:
        self._over.set()
        self._result.result(2 * PATIENCE)


def take_turn(cluster: LocalCluster, tokens: list[int], turn: int) -> None:
    """Acquire and release a lock through one of the nodes, and provoke a rejection."""
    number, owner = NUMBERS[turn % 3], {"owner": f"w{turn}"}
    with suppress(NoResponse):
        acquire = {**owner, "ttl": 1, "wait": 2}
        taken = ask(cluster, number, "POST", "/v1/locks/job/acquire", acquire)
        if taken.status == 200:
            tokens.append(taken.body["token"])
            release = {**owner, "token": taken.body["token"]}
            for _ in range(2):  # the second is rejected, and the state stores that
                ask(cluster, number, "POST", "/v1/locks/job/release", release)


def store_resources(cluster: LocalCluster) -> dict[str, Any]:
    """Create one of each resource. Return their contents by path."""
    session = ask(cluster, 1, "POST", "/v1/sessions", {"ttl": 3600}).body["id"]
    ask(cluster, 1, "PUT", "/v1/rings/r", {"handoff": True})
    ask(cluster, 1, "PUT", "/v1/rings/r/members/a", {"session": session})
    ask(cluster, 1, "POST", "/v1/locks/kept/acquire", {"owner": "a", "session": session})
    transaction = ask(cluster, 1, "POST", "/v1/transactions", SAGA).body["id"]
    paths = ["/v1/rings/r", "/v1/rings/r/ranges?member=a", "/v1/locks/kept"]
    paths += [f"/v1/transactions/{transaction}", f"/v1/sessions/{session}"]
    ask(cluster, 1, "PUT", "/v1/keys/kept", {"value": {"a": [1]}})
    ask(cluster, 1, "PUT", "/v1/keys/expiring", {"value": 1, "ttl": 3600})
    ask(cluster, 1, "PUT", "/v1/keys/ephemeral", {"value": 1, "session": session})
    paths += ["/v1/keys/kept", "/v1/keys/expiring", "/v1/keys/ephemeral"]
    replies = {path: ask(cluster, 1, "GET", path) for path in paths}
    assert {reply.status for reply in replies.values()} == {200}
    return {path: reply.body for path, reply in replies.items()}


def test_nodes_are_upgraded_one_by_one_under_load(cluster: LocalCluster) -> None:
    """The new build rewords all error sentences, which must not cause a digest mismatch."""
    cluster.up()
    old = LATEST.level
    wait_for_level(cluster, old)
    stored = store_resources(cluster)
    etcd = EtcdClient(cluster.port)
    tokens: list[int] = []
    load = Load(cluster, partial(take_turn, cluster, tokens))
    load.goes_on()
    for number in NUMBERS:
        with etcd.continues_despite_restart(number):
            upgrade_when_safe(cluster, number)
            load.goes_on()
        if number < 3:
            assert levels(cluster, number) == (old, NEWEST)
        if number < 3 and old < NEWEST:
            cluster.shows_in_status(f"{old} (knows {NEWEST})", number)
    wait_for_level(cluster, NEWEST)
    wait_until_safe(cluster)
    assert ask(cluster, 1, "POST", "/v1/transactions", SAGA).status == 200
    assert ask(cluster, 1, "PUT", "/v1/keys/a", {"value": 1}).status == 200
    assert ask(cluster, 3, "GET", "/v1/keys/a").body["value"] == 1
    for path, before in stored.items():
        after = ask(cluster, 1, "GET", path).body
        assert is_kept(before, after), (before, after)
    etcd.revoke()
    load.goes_on()
    assert stopped(cluster) == []

    exchange(cluster, 3, new=False)
    if old < NEWEST:
        wait_for(lambda: cluster.node("n3")["phase"] == "refused", "the old build to be refused")
        assert f"knows up to level {old}: upgrade this node" in cluster.node("n3")["reason"]
    else:  # the level has not risen, so the release opens the data that this build has written
        wait_for(lambda: cluster.node("n3")["phase"] == "ready", "the old build to rejoin")
        assert ask(cluster, 3, "GET", "/v1/keys/a").body["value"] == 1
    load.goes_on()
    assert stopped(cluster) == []

    (cluster.folder / "n3.odd").touch()
    exchange(cluster, 3, new=True)
    wait_for(lambda: stopped(cluster) == ["n3"], "the members to compare their states")
    load.close()
    assert tokens == sorted(set(tokens))


def test_a_cluster_with_teams_is_upgraded_under_load(cluster: LocalCluster) -> None:
    """No request of a team may fail, and its prefix still covers the transactions that it began."""
    cluster.up()
    wait_for_level(cluster, LATEST.level)
    nodes = ",".join(f"127.0.0.1:{cluster.port + number - 1}" for number in NUMBERS)
    credential = ask(cluster, 1, "POST", "/v1/access:begin", {"identity": "a"}).body["credential"]
    with ExitStack() as stack:
        admin = stack.enter_context(Client(nodes, credential=credential, retry_timeout=PATIENCE))
        teams = shop, bank, mall = [
            Team(stack, nodes, admin, name) for name in ("shop", "bank", "mall")
        ]
        load = Load(cluster, lambda turn: teams[turn % 3].work(turn))
        stack.callback(load.close)
        load.goes_on()
        for number in NUMBERS:
            shop.expect_excluded_from(bank)
            mall.finish(mall.begin(f"early-{number}"))
            exchange(cluster, number, new=True)
            load.goes_on()
        wait_for_level(cluster, NEWEST)

        exchange(cluster, 1, new=True)  # it rebuilds the state that the others have kept in memory
        load.goes_on()
        for team, other in zip(teams, [*teams[1:], shop], strict=True):
            team.expect_excluded_from(other)
            with pytest.raises(Forbidden):
                team.send("POST", f"{other.transaction}/rollback", {})
        for team in teams:
            team.finish(team.transaction)
            team.end_session()
        load.goes_on()
    assert all(team.tokens and team.tokens == sorted(set(team.tokens)) for team in teams)
    reached = revision(cluster)
    for number in NUMBERS:  # a node whose digest differs exits
        wait_for(partial(has_reached, cluster, number, reached), "each node to catch up")
    assert stopped(cluster) == []
