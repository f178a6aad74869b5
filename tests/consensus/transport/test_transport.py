"""`PeerTransport` over loopback."""

import asyncio
import socket

import pytest

from raftcoord.consensus.environment import RealEnvironment
from raftcoord.consensus.messages import AnyMessage, Vote
from raftcoord.consensus.transport.handshake import Hello
from raftcoord.consensus.transport.transport import PeerAddress, PeerNode, PeerTransport
from tests.consensus.harness.peers_world import (
    HOST,
    SECRET,
    Peer,
    RawConnection,
    World,
    frame,
    on_each_loop,
    rogue,
)

HELLO = Hello("c", "n", "t", 0, 0, b"").pack()
MESSAGE = {"type": "append", "term": 3, "entries": [[3, b"\x00payload"]], "digest": None}


async def pair(world: World, **options: object) -> tuple[Peer, Peer]:
    """Return two connected members."""
    first, second = await world.peer("n1", **options), await world.peer("n2", **options)
    first.add_peers(second)
    second.add_peers(first)
    await world.until(lambda: "n2" in first.net.connected and "n1" in second.net.connected)
    return first, second


@on_each_loop
async def test_three_members_are_linked_once_each(world: World):
    peers = [await world.peer(name) for name in ("n1", "n2", "n3")]
    for peer in peers:
        peer.add_peers(*(other for other in peers if other is not peer))
    await world.until(lambda: all(len(peer.net.connected) == 2 for peer in peers))
    for peer in peers:
        for other in peers:
            assert other is peer or peer.send(other.name, {"from": peer.name})
    await world.until(
        lambda: all(peer.received(o.name) for peer in peers for o in peers if o is not peer)
    )
    for peer in peers:
        assert [event for event in peer.events if event[0] == "lost"] == []


@pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="there is no IPv6 here")
@on_each_loop
async def test_a_member_on_all_addresses_accepts_ipv4(world: World):
    with socket.create_server(("", 0)) as free:
        port = free.getsockname()[1]
    await world.peer("n1", host="::", port=port)
    for host in ("127.0.0.1", "::1"):
        _, writer = await asyncio.open_connection(host, port)
        writer.close()


@on_each_loop
async def test_messages_of_one_turn_arrive_in_order_in_one_frame(world: World):
    first, second = await pair(world)
    assert first.send("n2", MESSAGE, {"n": 1}, {"n": 2})
    await world.until(lambda: len(second.received("n1")) == 3)
    assert second.received("n1") == [MESSAGE, {"n": 1}, {"n": 2}]
    assert second.net.counters["frames_in"] == first.net.counters["frames_out"] == 1


@on_each_loop
async def test_nothing_leaves_before_flush(world: World):
    first, second = await pair(world)
    assert first.net.send(PeerNode("n2"), {"n": 1})
    assert first.net.counters["frames_out"] == 0
    first.net.flush()
    await world.until(lambda: second.received("n1") == [{"n": 1}])


@on_each_loop
async def test_large_messages_both_ways(world: World):
    first, second = await pair(world)
    large = {"data": bytes(range(256)) * (12 << 10)}
    assert first.send("n2", large)
    assert second.send("n1", {"small": 1}, large)
    await world.until(lambda: len(second.received("n1")) == 1 and len(first.received("n2")) == 2)
    assert second.received("n1") == [large]
    assert first.received("n2") == [{"small": 1}, large]


@on_each_loop
async def test_an_oversized_message_is_dropped_alone(world: World):
    first, second = await pair(world)
    assert not first.send("n2", {"data": bytes(5 << 20)}, {"n": 1})
    await world.until(lambda: second.received("n1") == [{"n": 1}])
    assert first.net.counters["dropped_sends"] == 1


@on_each_loop
async def test_a_message_to_an_unknown_peer_is_dropped(world: World):
    first, _ = await pair(world)
    assert not first.send("n3", {"n": 1})
    assert first.net.counters["dropped_sends"] == 1


@on_each_loop
async def test_a_typed_transport_delivers_structs(world: World):
    first, second = await pair(world, shape=AnyMessage)
    assert first.send("n2", Vote(term=9))
    await world.until(lambda: second.received("n1") == [Vote(term=9)])


@on_each_loop
async def test_the_other_side_is_known_by_incarnation_and_boot(world: World):
    first = await world.peer("n1")
    second = await world.peer("n2", incarnation=2**63, boot=77)
    second.add_peers(first)
    await world.until(lambda: "n2" in first.net.connected)
    link = first.net.connection("n2")
    assert link is not None
    assert (link.id, link.incarnation, link.boot) == ("n2", 2**63, 77)
    assert first.net.connection("n3") is None


@on_each_loop
async def test_a_joining_node_may_dial_any_member(world: World):
    """The joining node n9 connects although it is unknown and has the higher id."""
    first, joiner = await world.peer("n1"), await world.peer("n9", incarnation=4)
    joiner.add_peers(first)
    await world.until(lambda: "n1" in joiner.net.connected)
    joiner.send("n1", {"type": "join"})
    await world.until(lambda: first.received("n9") == [{"type": "join"}])
    first.send("n9", {"type": "welcome"})
    await world.until(lambda: joiner.received("n1") == [{"type": "welcome"}])
    link = first.net.connection("n9")
    assert link is not None
    assert link.incarnation == 4


@on_each_loop
async def test_death_of_the_peer_is_reported_at_once(world: World):
    first, second = await pair(world)
    second.net.close()
    await world.until(lambda: first.events[-1] == ("lost", "n2"))
    assert not first.send("n2", {"n": 1})


@on_each_loop
async def test_death_is_reported_at_once_though_much_was_unsent(world: World):
    first, second = await world.peer("n1", write_limit=64 << 20), await world.peer("n2")
    caller = await RawConnection.member(first, "n2")
    await world.until(lambda: "n2" in first.net.connected)
    for _ in range(16):
        assert first.send("n2", {"data": bytes(1 << 20)})
    assert second.events == []
    caller.writer.write_eof()
    await world.until(lambda: first.events[-1] == ("lost", "n2"))


@pytest.mark.parametrize("died", ["n1", "n2"])
@on_each_loop
async def test_a_member_that_comes_back_is_linked_again(world: World, died: str):
    peers = dict(zip(("n1", "n2"), await pair(world), strict=True))
    stays = peers["n2" if died == "n1" else "n1"]
    address = peers[died].address
    peers[died].net.close()
    await world.until(lambda: stays.events[-1] == ("lost", died))
    again = await world.peer(died, boot=2, port=address.port)
    again.add_peers(stays)
    await world.until(lambda: died in stays.net.connected and stays.name in again.net.connected)
    link = stays.net.connection(died)
    assert link is not None
    assert link.boot == 2
    assert stays.events == [("linked", died), ("lost", died), ("linked", died)]


@on_each_loop
async def test_a_member_that_moved_is_found_at_its_new_address(world: World):
    first, second = await world.peer("n1", handshake_timeout=60), await world.peer("n2")
    callers: list[object] = []
    ended: list[bytes] = []

    async def stall(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        callers.append(writer)
        world.changed.set()
        await reader.readexactly(len(HELLO))
        ended.append(await reader.read())
        world.changed.set()

    async with rogue(world, stall) as address:
        first.net.add_peer("n2", address)
        await world.until(lambda: len(callers) == 1)
        first.add_peers(second)
        await world.until(lambda: "n2" in first.net.connected and ended == [b""])


@on_each_loop
async def test_a_dropped_peer_keeps_its_connection_but_is_not_dialed_again(world: World):
    """A leader that removes itself needs its followers' responses until the change commits."""
    first, second = await pair(world)
    for node, other in ((first, "n2"), (second, "n1")):
        node.net.drop_peer(other)
    assert first.send("n2", {"n": 1})
    await world.until(lambda: second.received("n1") == [{"n": 1}])
    calls = first.net.counters["calls"], second.net.counters["calls"]
    link = first.net.connection("n2")
    assert link is not None
    link.close()
    await world.until(lambda: ("lost", "n2") in first.events and ("lost", "n1") in second.events)
    assert (first.net.counters["calls"], second.net.counters["calls"]) == calls
    first.add_peers(second)
    await world.until(lambda: "n2" in first.net.connected)


@on_each_loop
async def test_the_pysyncobj_interface(world: World):
    first, second = await pair(world)
    first.net.addNode(PeerNode("n2"))
    first.net.dropNode(PeerNode("n2"))
    assert first.net.ready
    second.net.destroy()
    await world.until(lambda: first.events[-1] == ("lost", "n2"))


@on_each_loop
async def test_no_callback_runs_after_close(world: World):
    first, second = await pair(world)
    events = list(first.events)
    second.send("n1", {"n": 1})
    first.net.close()
    await world.until(lambda: second.events[-1] == ("lost", "n1"))
    assert first.events == events


@on_each_loop
async def test_the_rest_of_a_frame_is_not_delivered_when_a_message_ends_the_connection(
    world: World,
):
    peer = await world.peer("n1")
    peer.on_message = peer.net.close
    caller = await RawConnection.member(peer)
    caller.writer.write(frame({"n": 1}, {"n": 2}) + frame({"n": 3}))
    await caller.closed()
    assert peer.received("n9") == [{"n": 1}]


@on_each_loop
async def test_a_peer_that_does_not_read_is_dropped(world: World):
    limit = 1 << 20
    peer = await world.peer("n1", write_limit=limit)
    await RawConnection.member(peer)
    await world.until(lambda: "n9" in peer.net.connected)
    accepted = 0
    while peer.send("n9", {"data": bytes(100_000)}):
        accepted += 100_000
        assert accepted < 64 << 20, "the write buffer is unbounded"
    assert not peer.send("n9", {"n": 1})
    await world.until(lambda: peer.events[-1] == ("lost", "n9"))
    assert peer.net.counters["slow_peers"] == 1
    assert peer.net.counters["dropped_sends"] == 2


@on_each_loop
async def test_checking_capacity_avoids_the_write_limit(world: World):
    peer = await world.peer("n1", write_limit=1 << 20)
    caller = await RawConnection.member(peer)
    await world.until(lambda: "n9" in peer.net.connected)
    node, sent = PeerNode("n9"), 0
    for _ in range(100):  # the peer reads nothing during these turns
        while peer.net.has_capacity(node):
            assert peer.net.send(node, {"data": bytes(300_000)})
            sent += 1
        peer.net.flush()
        await asyncio.sleep(0)
    assert sent >= 2
    while not peer.net.has_capacity(node):
        assert await caller.reader.read(1 << 20)
    assert peer.net.counters["slow_peers"] == 0


@on_each_loop
async def test_exceeding_the_write_limit_drops_the_peer(world: World):
    peer = await world.peer("n1", write_limit=1 << 20)
    await RawConnection.member(peer)
    await world.until(lambda: "n9" in peer.net.connected)
    sent = [peer.net.send(PeerNode("n9"), {"data": bytes(300_000)}) for _ in range(5)]
    assert sent == [True, True, True, False, False]


def test_a_peer_node_hashes_the_same_in_every_process():
    assert hash(PeerNode("n1")) == 3950597356
    assert PeerNode("n1") == PeerNode("n1") != PeerNode("n2")
    assert {PeerNode("n1"): 1}[PeerNode("n1")] == 1
    assert PeerNode("n1").id == str(PeerNode("n1")) == "n1"


@pytest.mark.parametrize(
    ("cluster", "node", "secret"),
    [("", "n1", SECRET), ("c" * 65, "n1", SECRET), ("c", "", SECRET), ("c", "n1", b"")],
)
def test_settings_that_do_not_fit(cluster: str, node: str, secret: bytes):
    with pytest.raises(ValueError):
        PeerTransport(
            RealEnvironment(),
            cluster=cluster,
            node=node,
            incarnation=1,
            boot=1,
            secret=secret,
            on_wake=lambda: None,
        )


@on_each_loop
async def test_a_members_id_that_does_not_fit(world: World):
    peer = await world.peer("n1")
    with pytest.raises(ValueError):
        peer.net.add_peer("n" * 65, PeerAddress(HOST, 1))
