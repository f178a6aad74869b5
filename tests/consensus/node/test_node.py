"""`Node` on a real event loop: startup, the data folder and the order of the driver's work."""

import asyncio
import socket
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from chaos.simulation.runtime.disk import SimDisk
from raftcoord.consensus.node import MemberAddress, Node, NodeSettings
from raftcoord.consensus.settings import CoreSettings
from raftcoord.errors import CannotListen, ConfigInvalid, DataDamaged, DataLocked, DataMissing
from raftcoord.local.data.layout import free_port
from tests.consensus.harness.journal_world import NothingKept
from tests.consensus.harness.lockstep import Log
from tests.consensus.node.node_helpers import LoopEnvironment, proposed, settings, until


async def leads(node: Node) -> None:
    """Wait until the node is a ready leader."""
    async with asyncio.timeout(60):
        while not (node.status().ready and node.status().role == "leader"):
            await asyncio.sleep(0)


def run(disk: SimDisk, chosen: NodeSettings, *payloads: bytes) -> Log:
    """Start a node, propose the payloads, stop it and return its machine."""

    async def scenario() -> Log:
        machine = Log()
        node = Node(chosen, machine, LoopEnvironment(disk))
        await node.start()
        try:
            await leads(node)
            if payloads:
                outcomes = await proposed(node, *payloads)
                assert [outcome.reply for outcome in outcomes] == list(payloads)
        finally:
            await node.stop()
        return machine

    return asyncio.run(scenario())


def test_amnesia_an_empty_folder_refuses_to_start() -> None:
    disk = SimDisk()
    with pytest.raises(DataMissing) as refused:
        run(disk, settings())
    assert not disk.exists("data/n1"), "the operator can still move the old folder back"
    assert refused.value.exit_code == 66
    assert "rejoin n1" in refused.value.detail
    assert "--init" in refused.value.detail
    assert refused.value.fields["path"] == "data/n1"


@pytest.mark.parametrize("start", ["normal", "init"])
def test_amnesia_a_folder_that_was_emptied_refuses_to_start(start: str) -> None:
    disk = SimDisk()
    run(disk, settings("init"), b"value")
    for name in disk.list("data/n1/journal"):
        disk.remove(f"data/n1/journal/{name}")
    disk.crash()
    with pytest.raises(DataMissing):
        run(disk, settings(start))


@pytest.mark.parametrize("start", ["normal", "init", "join"])
def test_existing_data_is_used_in_every_start_mode(start: str) -> None:
    disk = SimDisk()
    run(disk, settings("init"), b"value")
    disk.crash()
    assert run(disk, settings(start)).seen == [b"value"]


def test_a_new_nodes_writes_survive_a_power_cut() -> None:
    """The newly created folder must be durable too."""
    disk = SimDisk()
    run(disk, settings("init"), b"one", b"two")
    disk.crash(NothingKept(), power=True)
    assert run(disk, settings(), b"three").seen == [b"one", b"two", b"three"]


def test_a_folder_of_another_node_or_cluster_refuses() -> None:
    disk = SimDisk()
    run(disk, settings("init"))
    for other in (settings(node="n2"), settings(cluster="d")):
        disk.crash()
        with pytest.raises(ConfigInvalid):
            run(disk, other)


def test_a_folder_in_use_refuses() -> None:
    disk = SimDisk()
    assert disk.lock("data/n1/lock")
    with pytest.raises(DataLocked):
        run(disk, settings("init"))


def test_an_unavailable_address_is_a_temporary_failure() -> None:
    """A private network may come up late. Supervisors restart on status 75, but not on 78."""
    with pytest.raises(CannotListen) as refused:
        run(SimDisk(), replace(settings("init"), host="192.0.2.1"))
    assert refused.value.exit_code == 75
    assert "another node" not in refused.value.detail
    with socket.create_server(("127.0.0.1", 0)) as taken:
        with pytest.raises(CannotListen, match="is another node running there"):
            run(SimDisk(), replace(settings("init"), port=taken.getsockname()[1]))


class Order(LoopEnvironment, Log):
    """Combined environment and machine that records the order of syncs and applies."""

    def __init__(self, chance: float) -> None:
        LoopEnvironment.__init__(self, SimDisk(), chance)
        Log.__init__(self)
        self.began: list[str] = []

    def run(
        self, job: Callable[[], Any], done: Callable[..., None], *, lane: str = "journal"
    ) -> None:
        if lane == "journal":
            self.began.append("sync")
        super().run(job, done, lane=lane)

    def apply(self, index: int, term: int, time: int, payload: bytes) -> Any:
        if payload:
            self.began.append(payload.decode())
        return super().apply(index, term, time, payload)


def test_a_follower_syncs_before_it_applies() -> None:
    """The leader is waiting for the sync, whereas applying is not urgent."""
    port = free_port(2)
    ports = {"n1": port, "n2": port + 1}
    both = {name: MemberAddress(f"127.0.0.1:{at}", "127.0.0.1:1") for name, at in ports.items()}

    async def scenario() -> None:
        orders, core = {"n1": Order(0.1), "n2": Order(0.9)}, CoreSettings(deferral=0.001)
        nodes = {
            name: Node(
                replace(settings("init", node=name), port=ports[name], members=both, core=core),
                order,
                order,
                has_waiters=lambda: False,  # so a commit arrives with the next entry
            )
            for name, order in orders.items()
        }
        for node in nodes.values():
            await node.start()
        try:
            async with asyncio.timeout(60):
                await until(lambda: all(node.status().ready for node in nodes.values()))
                leader, follower = sorted(nodes, key=lambda name: nodes[name].status().role)[::-1]
                began = orders[follower].began
                before: list[str] = []
                for turn in range(20):  # retry, since a heartbeat may commit the first entry early
                    for payload in (f"a{turn}", f"b{turn}"):
                        await proposed(nodes[leader], payload.encode())
                    while f"b{turn}" not in began:
                        await asyncio.sleep(0.01)
                    first = began.index(f"a{turn}")
                    before = began[first - 2 : first]
                    if turn and before == ["sync", "sync"]:
                        break
                assert before == ["sync", "sync"], began
        finally:
            for node in nodes.values():
                await node.stop()

    asyncio.run(scenario())


@pytest.mark.parametrize("start", ["init", "join"])
def test_members_find_each_other_by_addresses_in_brackets(start: str) -> None:
    try:
        with socket.create_server(("::1", 0), family=socket.AF_INET6) as one:
            with socket.create_server(("::1", 0), family=socket.AF_INET6) as two:
                ports = {"n1": one.getsockname()[1], "n2": two.getsockname()[1]}
    except OSError:
        pytest.skip("there is no IPv6 here")
    both = {name: MemberAddress(f"[::1]:{port}", "[::1]:1") for name, port in ports.items()}

    def member(name: str, start: str, members: dict[str, MemberAddress]) -> Node:
        chosen = replace(settings(start, node=name), host="::1", port=ports[name], members=members)
        # With equal timeouts, the nodes could split the vote forever.
        return Node(chosen, Log(), LoopEnvironment(SimDisk(), 0.1 if name == "n1" else 0.9))

    async def scenario() -> None:
        first = member("n1", "init", both if start == "init" else {"n1": both["n1"]})
        nodes = first, member("n2", start, both)
        for node in nodes:
            await node.start()
        try:
            await until(lambda: all(node.status().ready and node.status().peers for node in nodes))
        finally:
            for node in nodes:
                await node.stop()

    asyncio.run(scenario())


def test_a_damaged_folder_refuses() -> None:
    disk = SimDisk()
    run(disk, settings("init"), b"value")
    run_again = settings()
    disk.crash()
    run(disk, run_again)
    disk.crash()
    [*_, file] = [n for n in disk.list("data/n1/journal") if b"value" in content(disk, n)]
    disk.flip(f"data/n1/journal/{file}", content(disk, file).index(b"value"))
    with pytest.raises(DataDamaged) as refused:
        run(disk, run_again)
    assert refused.value.exit_code == 65


def content(disk: SimDisk, name: str) -> bytes:
    """Return the bytes of a journal file."""
    return disk.content(f"data/n1/journal/{name}")


def test_a_node_is_behind_until_it_has_applied_a_burst() -> None:
    async def scenario() -> list[bool]:
        seen = []
        environment = LoopEnvironment(SimDisk())
        node = Node(settings("init"), Log(), environment, lambda *_: seen.append(node.is_behind()))
        await node.start()
        try:
            await leads(node)
            seen.clear()
            await proposed(node, *[b"x"] * 10)
        finally:
            await node.stop()
        return seen

    assert asyncio.run(scenario()) == [True] * 5 + [False] * 5
