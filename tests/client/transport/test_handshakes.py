"""A slow handshake goes on, and the client tries the next node beside it."""

import math

import pytest

from chaos.simulation.clients.library import VirtualClient
from chaos.simulation.cluster.members import HTTP_PORT
from raftcoord.client import Unavailable
from raftcoord.client.transport import standby
from raftcoord.client.transport.dialer import HANDSHAKE_TIMEOUT
from raftcoord.client.transport.handshakes import PARALLEL
from raftcoord.client.transport.stream import CONNECT_TIMEOUT

pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")


def leader_port(scene):
    return HTTP_PORT + scene.world.members[scene.world.leader()].number


def read(scene, **options):
    return scene.start("c", lambda client: client.keys.get("a"), **options)


def test_holder_outlasts_a_queue_of_handshakes_with_one_at_each_node(scene, queues):
    grant = scene.start("c", lambda client: client.lock("a").acquire()).result()
    queues.delay = lambda _: 2.5 * CONNECT_TIMEOUT
    queues.begun.clear()
    scene.world.kill(scene.world.leader())
    scene.run(10)
    assert list(queues.begun.values()) == [1, 1, 1]
    scene.run(6)
    assert grant.remaining() > 0


def test_new_client_outlasts_a_queue_of_handshakes(scene, queues):
    queues.delay = lambda _: 2 * CONNECT_TIMEOUT
    scene.finish(read(scene), 2 * CONNECT_TIMEOUT)


def test_plain_client_outlasts_a_queue_of_connections(scene, queues):
    async def connect(client):
        await client._binding.connection.nodes.connect(math.inf)

    queues.delay = lambda _: 2 * CONNECT_TIMEOUT
    scene.clients["c"] = VirtualClient([leader_port(scene)], is_plain=True)
    scene.finish(scene.start("c", connect), 2 * CONNECT_TIMEOUT)


def test_handshake_outlasts_the_request_that_began_it(scene, queues):
    queues.delay = lambda _: 1.5
    scene.clients["c"] = VirtualClient([leader_port(scene)], retry_timeout=0.6)
    with pytest.raises(Unavailable):
        scene.finish(read(scene), 1)
    scene.run(1)
    assert read(scene).result() is None


def test_response_of_another_node_ends_a_handshake(scene, queues):
    delays = [math.inf, math.inf]  # the WebSocket, and plain HTTP beside it
    queues.delay = lambda _: delays.pop() if delays else 0.0
    scene.finish(read(scene), CONNECT_TIMEOUT)
    assert queues.waiting == 0


def test_only_address_is_tried_again_beside_a_silent_handshake(scene, queues):
    scene.clients["c"] = VirtualClient([leader_port(scene)], retry_timeout=60)
    read(scene)
    scene.world.loop.net.reset("c", scene.world.leader())
    scene.run(0.1)
    queues.delay = lambda _: math.inf
    reading = read(scene)
    scene.run(PARALLEL * CONNECT_TIMEOUT)
    assert queues.waiting == PARALLEL + 1  # with the extra one
    queues.delay = lambda _: 0.0
    scene.finish(reading, CONNECT_TIMEOUT)


@pytest.mark.parametrize("addresses", [1, 3])
def test_hanging_attempts_do_not_keep_a_client_from_addresses_that_work_again(
    scene, queues, addresses
):
    ports = [HTTP_PORT + member.number for member in scene.world.members.values()]
    scene.clients["c"] = VirtualClient(ports[:addresses], retry_timeout=1)
    queues.delay = lambda request: math.inf
    for _ in range(5):
        with pytest.raises(Unavailable):
            scene.finish(read(scene), 2)
    queues.delay = lambda _: 0.0
    scene.finish(read(scene), 0.5)


def test_call_that_has_run_out_of_time_begins_no_second_handshake(scene, queues):
    scene.clients["c"] = VirtualClient([leader_port(scene)], retry_timeout=1)
    queues.delay = lambda _: math.inf
    with pytest.raises(Unavailable):
        scene.finish(read(scene), 1.5)
    assert queues.waiting == 1


def test_client_falls_back_if_a_proxy_never_responds_to_a_handshake(scene, queues):
    queues.delay = lambda request: math.inf if request.url.path == "/v1/stream" else 0.0
    scene.clients["c"] = VirtualClient([leader_port(scene)])
    scene.finish(read(scene), HANDSHAKE_TIMEOUT)
    assert queues.waiting == 0


def test_slow_handshake_of_a_standby_is_not_abandoned(scene, queues, monkeypatch):
    monkeypatch.setattr(standby, "FIRST_DELAY", (1.0, 2.0))
    scene.start("c", lambda client: client.lock("a").acquire()).result()
    nodes = scene.clients["c"]._binding.core.connection.nodes
    queues.delay = lambda _: 2.5 * CONNECT_TIMEOUT
    queues.begun.clear()
    scene.world.until(lambda: nodes._standby.node, 15, "a standby")
    scene.run(1)
    assert (list(queues.begun.values()), queues.waiting) == ([1, 1], 0)


def test_slow_handshake_with_the_leader_is_not_abandoned(scene, queues):
    leader = leader_port(scene)
    follower = min({HTTP_PORT + it.number for it in scene.world.members.values()} - {leader})
    scene.clients["c"] = VirtualClient([follower])
    queues.delay = lambda request: 2.5 * CONNECT_TIMEOUT * (request.url.port == leader)
    read(scene)
    scene.run(3 * CONNECT_TIMEOUT)
    assert (queues.begun[leader], queues.waiting) == (1, 0)
    assert scene.world.members[scene.world.leader()].process.http_server.connections
