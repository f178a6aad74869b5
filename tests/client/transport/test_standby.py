"""A client that keeps a lease fails over without a handshake."""

import asyncio
from collections import Counter

import pytest

from chaos.simulation.clients.library import VirtualClient
from chaos.simulation.clients.streams import Connector
from chaos.simulation.cluster.members import HTTP_PORT
from chaos.simulation.faults.clients import make_standbys_stale
from raftcoord.client import Client, Misused
from raftcoord.client.transport import standby
from raftcoord.client.transport.nodes import AVOID_FOR
from raftcoord.client.transport.quiet_socket import QuietSocket
from raftcoord.client.transport.stream import HEARTBEAT
from raftcoord.consensus.rules.liveness import outage_time, smallest_ttl
from raftcoord.errors import Malformed
from raftcoord.server.routes import status

pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")

BALANCER = 80


@pytest.fixture(autouse=True)
def short_delays(monkeypatch):
    monkeypatch.setattr(standby, "FIRST_DELAY", (1.0, 2.0))
    monkeypatch.setattr(standby, "SPREAD", (20.0, 21.0))


@pytest.fixture
def opened(monkeypatch):
    """Count the connections that clients begin to open, by port."""
    counts, connect = Counter(), Connector._create_connection

    def count(connector, request, *rest):
        counts[request.url.port] += 1
        return connect(connector, request, *rest)

    monkeypatch.setattr(Connector, "_create_connection", count)
    return counts


def port_of(scene, member):
    return HTTP_PORT + scene.world.members[member].number


def standbys(scene):
    """Return the members at which a standby is open."""
    members = scene.world.members.items()
    return [name for name, it in members if it.process and it.process.app.context.standbys]


def hold(scene, **options):
    """Take a lock, and return its grant and the `Nodes` that renew it."""

    async def acquire(client):
        await client._binding.core.connection.request("GET", "/v1/status")
        grant = await client.lock("a", **options).acquire()
        return grant, client._binding.core.connection.nodes

    return scene.finish(scene.start("holder", acquire), 10)


def hold_with_standby(scene, **options):
    grant, nodes = hold(scene, **options)
    scene.world.until(lambda: nodes._standby.node, 40, "a standby")
    assert standbys(scene) == [nodes._standby.node] != [scene.world.leader()]
    return grant, nodes


def put(scene):
    """Start a write on the connection that renews."""
    return scene.start(
        "holder", lambda it: it._binding.core.connection.request("PUT", "/v1/keys/a", {"value": 1})
    )


@pytest.mark.parametrize("failure", ["kill", "pause"])
def test_failover_needs_no_handshake(scene, opened, failure):
    grant, _ = hold_with_standby(scene)
    opened.clear()
    getattr(scene.world, failure)(scene.world.leader())
    scene.run(16)
    assert grant.remaining() > 0
    assert not opened


def test_short_lived_client_opens_no_standby(scene, monkeypatch):
    monkeypatch.undo()
    hold(scene, ttl=2)
    scene.run(standby.FIRST_DELAY[0] - 1)
    assert not standbys(scene)
    scene.world.until(lambda: standbys(scene), standby.FIRST_DELAY[1], "a standby")


@pytest.mark.parametrize(
    ("argument", "variable", "is_kept"),
    [(False, "true", False), (None, "Off", False), (True, "false", True), (None, "", True)],
)
def test_standbys_can_be_turned_off(scene, monkeypatch, argument, variable, is_kept):
    monkeypatch.setenv("RAFTCOORD_STANDBY", variable)
    scene.clients["holder"] = VirtualClient(
        [port_of(scene, scene.world.leader())], standby=argument
    )
    hold(scene)
    scene.run(HEARTBEAT + 1)
    assert bool(standbys(scene)) == is_kept


def test_invalid_standby_setting_is_rejected(monkeypatch):
    with pytest.raises(Malformed, match="str"):
        Client("127.0.0.1:1", standby="off")
    monkeypatch.setenv("RAFTCOORD_STANDBY", "never")
    with pytest.raises(Malformed, match=r"RAFTCOORD_STANDBY.*never"):
        Client("127.0.0.1:1")


def test_unused_standby_sends_no_pings_and_stays_open(scene, opened, monkeypatch):
    monkeypatch.delattr(QuietSocket, "ping")
    _, nodes = hold_with_standby(scene)
    opened.clear()
    scene.run(standby.STALE_AFTER + 5)
    assert nodes._standby.node
    assert not opened


@pytest.mark.parametrize("is_busy", [False, True])
def test_only_a_busy_client_moves_to_the_leader_at_once(scene, is_busy):
    async def work(client):
        while True:
            await client._binding.core.connection.request("GET", "/livez")
            await asyncio.sleep(0.5 / standby.BUSY)

    def is_at_leader():
        return nodes.available().url.endswith(f":{port_of(scene, scene.world.leader())}")

    _, nodes = hold_with_standby(scene)
    scene.world.loop.net.reset("holder", scene.world.leader())
    scene.run(HEARTBEAT + AVOID_FOR)
    assert not is_at_leader()
    if is_busy:
        scene.start("holder", work)
    scene.run(2 if is_busy else standby.SPREAD[0] - HEARTBEAT - AVOID_FOR - 1)
    assert is_at_leader() == is_busy
    scene.world.until(is_at_leader, 7, "the move")
    scene.world.until(lambda: standbys(scene), standby.SPREAD[1] + 2 * HEARTBEAT, "a new standby")


def test_client_moves_over_its_standby_if_that_node_leads(scene):
    _, nodes = hold_with_standby(scene)
    world, new = scene.world, nodes._standby.node
    url = f"http://127.0.0.1:{port_of(scene, new)}"
    idle = nodes._standby._idle.stream
    transfer(scene, new)
    world.until(lambda: nodes.available().url == url, 40, "the move")
    assert nodes.available() is idle


def transfer(scene, target):
    world = scene.world
    with world.loop.host(world.leader()):
        world.loop.create_task(world.members[world.leader()].process.members.transfer(target))
    world.until(lambda: world.leader() == target, 5, "the transfer")


def wait_at_former_leader(scene, monkeypatch):
    """Return the grant and `Nodes` of a client that has lost its standby and delays its move."""
    monkeypatch.setattr(standby, "SPREAD", (100.0, 101.0))
    grant, nodes = hold_with_standby(scene)
    target = nodes._standby.node
    scene.world.loop.net.reset("holder", target)
    transfer(scene, target)
    scene.run(15)
    assert not standbys(scene)
    return grant, nodes


@pytest.mark.parametrize("failure", ["kill", "pause", "cut_off"])
def test_holder_with_one_address_outlasts_the_former_leader(scene, monkeypatch, failure):
    former = scene.world.leader()
    scene.clients["holder"] = VirtualClient([port_of(scene, former)])
    grant, _ = wait_at_former_leader(scene, monkeypatch)
    getattr(scene if failure == "cut_off" else scene.world, failure)(former)
    scene.run(16)
    assert grant.remaining() > 0


def test_client_behind_a_load_balancer_has_no_fallback_addresses(scene, monkeypatch):
    async def balance(connector, request, *_):
        tried.append(request.url.port)
        if request.url.port != BALANCER:
            raise ConnectionRefusedError
        loop = asyncio.get_running_loop()
        return (await loop.create_connection(connector._factory, port=targets.pop(0)))[1]

    former = scene.world.leader()
    follower = min(scene.world.members.keys() - {former})
    targets = [port_of(scene, member) for member in (former, former, follower, follower)]
    tried = []
    monkeypatch.setattr(Connector, "_create_connection", balance)
    scene.clients["holder"] = VirtualClient([BALANCER])
    wait_at_former_leader(scene, monkeypatch)
    tried.clear()
    scene.world.kill(former)
    scene.run(6)
    assert set(tried) - {port_of(scene, follower)} == {BALANCER}  # moves try the new leader


def test_used_standby_leaves_a_silent_node_after_one_missed_ping(scene):
    _, nodes = hold_with_standby(scene, ttl=45)
    node, stream = nodes._standby.node, nodes._standby._idle.stream
    scene.world.loop.net.reset("holder", scene.world.leader())
    scene.run(0.1)
    put(scene)
    scene.run(2 * HEARTBEAT)
    assert nodes.available() is stream
    scene.world.pause(node)
    scene.run(1.5 * HEARTBEAT + 0.1)
    assert not stream.is_open


@pytest.mark.parametrize("failure", ["kill", "pause"])
@pytest.mark.parametrize("phase", [0.0, 1.3, 2.5])
def test_stale_standby_costs_no_lease(scene, failure, phase):
    ttl = smallest_ttl(election_timeout=0.5, sync=0.0)
    grant, _ = hold_with_standby(scene, ttl=ttl)
    scene.run(phase)
    assert make_standbys_stale(scene.world)
    getattr(scene.world, failure)(scene.world.leader())
    scene.run(ttl + 1)
    assert grant.remaining() > 0


def test_stale_standby_gets_no_write(scene):
    hold_with_standby(scene)
    assert make_standbys_stale(scene.world)
    scene.world.kill(scene.world.leader())
    scene.run(0.1)
    bound = outage_time(election_timeout=0.5, sync=0.0)
    assert scene.finish(put(scene), bound - 0.6).status < 300


def test_stale_standby_is_replaced(scene):
    _, nodes = hold_with_standby(scene)
    stale = nodes._standby._idle
    make_standbys_stale(scene.world)
    seconds = standby.STALE_AFTER + standby.SPREAD[1] + 2 * HEARTBEAT
    scene.world.until(lambda: nodes._standby._idle not in (None, stale), seconds, "a new standby")


def test_standby_behind_a_load_balancer_leads_to_another_node(scene, monkeypatch):
    leader = scene.world.leader()
    follower = min(scene.world.members.keys() - {leader})
    # The program's loop and the background loop connect, and then the standby does.
    targets = [port_of(scene, member) for member in (leader, leader, leader, follower)]

    async def balance(connector, request, *_):
        if request.url.port != BALANCER:
            raise ConnectionRefusedError
        loop = asyncio.get_running_loop()
        return (await loop.create_connection(connector._factory, port=targets.pop(0)))[1]

    monkeypatch.setattr(Connector, "_create_connection", balance)
    scene.clients["holder"] = VirtualClient([BALANCER])
    grant, _ = hold_with_standby(scene)
    assert (standbys(scene), targets) == ([follower], [])
    scene.world.kill(leader)
    scene.run(16)
    assert grant.remaining() > 0


def test_client_keeps_no_standby_that_its_node_does_not_count(scene, opened, monkeypatch):
    """The node takes it for a regular connection if a proxy removes its header."""
    view = status._view
    monkeypatch.setattr(status, "_view", lambda *args: view(*args) | {"standbys": 0})
    hold(scene)
    opened.clear()
    scene.run(HEARTBEAT + 1)
    assert opened
    assert not standbys(scene)


def test_client_keeps_no_standby_at_another_cluster(scene, monkeypatch):
    view = status._view
    _, nodes = hold(scene)
    monkeypatch.setattr(status, "_view", lambda *args: view(*args) | {"cluster": "other"})
    scene.run(HEARTBEAT + 1)
    assert not standbys(scene)
    assert nodes._standby._idle is None


def test_standby_is_dropped_when_the_client_follows_a_successor_cluster(scene):
    _, nodes = hold_with_standby(scene)
    nodes._dialer.switch_to("successor")
    assert nodes._standby.node is None


def test_standby_presents_the_credential(scene, monkeypatch):
    presented, connect = [], Connector._create_connection

    def record(connector, request, *rest):
        presented.append(request.headers.get("Authorization"))
        return connect(connector, request, *rest)

    _, nodes = hold(scene)
    nodes._credential.value = "secret"
    monkeypatch.setattr(Connector, "_create_connection", record)
    scene.run(HEARTBEAT + 1)
    assert set(presented) == {"Bearer secret"}


def test_forked_child_cannot_use_the_standby(scene):
    _, nodes = hold_with_standby(scene)
    scene.world.loop.net.reset("holder", scene.world.leader())
    nodes.process += 1
    with pytest.raises(Misused, match="forked"):
        scene.start("holder", lambda _: nodes.connect(float("inf"))).result()
    nodes.process -= 1
    assert nodes._standby.node


def test_closing_the_client_closes_the_standby(scene):
    _, nodes = hold_with_standby(scene)
    stream = nodes._standby._idle.stream
    scene.finish(scene.start("holder", lambda client: client.close()), 5)
    assert (stream._close_reason, standbys(scene)) == ("the client closed the connection", [])
