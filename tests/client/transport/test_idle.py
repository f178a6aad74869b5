"""What an idle client sends, and how soon it notices a new leader or a silent node."""

import asyncio
from collections import Counter

import pytest
from aiohttp import ClientWebSocketResponse, WSMsgType

from chaos.simulation.cluster.members import HTTP_PORT
from raftcoord.client.transport.stream import HEARTBEAT, Stream
from raftcoord.client.transport.terms import LEADER_CHECK_INTERVAL
from raftcoord.server.flow.pacing import Pacer

pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")


@pytest.fixture
def sent(monkeypatch):
    """Count the requests by the end of their path, and the pings of the streams that renew."""
    counts, renewing, send = Counter(), set(), Stream.send

    def count_pings(writer):
        send_frame = writer.send_frame

        def counted(message, opcode, *rest, **options):
            counts.update(["ping"] * (opcode == WSMsgType.PING))
            return send_frame(message, opcode, *rest, **options)

        writer.send_frame = counted

    def count(stream, method, target, *rest, **options):
        counts[target.rpartition("/")[2]] += 1
        if target == "/v1/sessions" and stream not in renewing:
            renewing.add(stream)
            count_pings(stream._socket._writer)
        return send(stream, method, target, *rest, **options)

    monkeypatch.setattr(Stream, "send", count)
    return counts


def streams(scene):
    """Return the connections of the program's loop and of the background loop."""

    async def both(client):
        return [it.connection.nodes.available() for it in (client._binding, client._binding.core)]

    return scene.start("idle", both).result()


def idle_holder(scene, **options):
    """Take a lock whose session is opened at the leader."""
    scene.start("idle", lambda it: it._binding.core.connection.request("GET", "/v1/status"))
    return scene.start("idle", lambda it: it.lock("a", **options).acquire()).result()


def test_default_holder_sends_only_renewals(scene, sent):
    idle_holder(scene)
    sent.clear()
    scene.run(60)
    assert sent == {"keepalive": 15, "status": 1}  # the status of its standby's node


def test_holder_with_a_long_ttl_keeps_its_pings_and_polls(scene, sent):
    idle_holder(scene, ttl=600)
    sent.clear()
    scene.run(60)
    assert sent["status"] >= 2 * 60 // (1.2 * LEADER_CHECK_INTERVAL)
    assert sent["ping"] >= 10
    assert sent["keepalive"] == 0


@pytest.mark.parametrize("idle_for", [11, 12, 13, 14])
def test_holder_follows_a_new_leader_while_the_old_one_responds(scene, idle_for):
    grant, world = idle_holder(scene), scene.world
    scene.run(idle_for)
    world.loop.pause(old := world.leader())
    world.until(lambda: world.leader() not in (old, None), 2, "another leader")
    world.loop.resume(old)
    scene.run(0.8 * LEADER_CHECK_INTERVAL + 0.1)
    port = HTTP_PORT + world.members[world.leader()].number
    assert [stream.url.endswith(f":{port}") for stream in streams(scene)] == [True, True]
    assert grant.remaining() > 0


@pytest.mark.parametrize("idle_for", [11, 11.5, 13, 14])
def test_holder_leaves_a_silent_node_after_one_missed_ping(scene, idle_for):
    grant = idle_holder(scene)
    scene.run(idle_for)
    before = streams(scene)
    scene.world.loop.pause(scene.world.leader())
    scene.run(1.5 * HEARTBEAT)
    assert [stream.is_open for stream in before] == [False, False]
    scene.run(15)
    assert grant.remaining() > 0


def test_watch_of_an_idle_holder_knows_that_a_follower_has_failed(scene):
    idle_holder(scene)
    failed, other = sorted(scene.world.members.keys() - {scene.world.leader()})
    for member in (failed, other):
        scene.world.loop.net.cut("idle", member)
    scene.world.kill(failed)
    scene.run(30)

    async def peers_of_a_watch(client):
        async with client.watch("locks/"):
            return client._binding.connection.nodes.watches.status["peers"]

    assert not scene.finish(scene.start("idle", peers_of_a_watch), 1)[failed]["connected"]


def test_new_connection_does_not_queue_with_the_long_work_of_a_node(scene, monkeypatch):
    grant = idle_holder(scene)
    monkeypatch.setattr(Pacer, "next_turn", lambda _: asyncio.Event().wait())
    scene.world.kill(scene.world.leader())
    scene.run(20)
    assert grant.remaining() > 0


def test_failed_pong_closes_the_stream_without_a_traceback(scene, monkeypatch):
    async def fail(_):
        raise ConnectionResetError

    idle_holder(scene)
    stream = streams(scene)[1]
    monkeypatch.setattr(ClientWebSocketResponse, "receive", fail)
    scene.run(HEARTBEAT)
    assert not stream.is_open
    assert stream._running.exception() is None
