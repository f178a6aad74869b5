"""A node that is stopping serves its holders until they have moved to another node."""

import asyncio
import math

import pytest

from chaos.simulation.clients.library import VirtualClient
from chaos.simulation.cluster.members import HTTP_PORT
from raftcoord.client.transport import dialer, standby
from raftcoord.client.transport.handshakes import PATIENCE
from raftcoord.errors import TransferFailed
from raftcoord.server.flow import departure
from raftcoord.server.flow.departure import STUCK_AFTER

pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")

QUICK = 0.5
"""Seconds of a stop that waits for no client."""


def hold(scene, host="holder", **options):
    grant = scene.start(host, lambda client: client.lock(host, **options).acquire()).result()
    nodes_of(scene, host)._standby.delays_moves = True  # it does not follow the leader by itself
    scene.run(0.1)
    return grant


def nodes_of(scene, host="holder"):
    return scene.clients[host]._binding.core.connection.nodes


def port_of(scene, member):
    return HTTP_PORT + scene.world.members[member].number


def begin_stop(scene, member):
    """Send SIGTERM, and return a list that gets the seconds until the exit."""
    took, began = [], scene.world.loop.time()
    assert scene.world.stop(member, lambda: took.append(scene.world.loop.time() - began))
    return took


def stop(scene, member):
    took = begin_stop(scene, member)
    scene.world.until(lambda: took, departure.TIMEOUT + 10, "the exit")
    return took[0]


def one_at_a_time(scene, seconds):
    """Return a delay that lets one connection pass every `seconds`."""
    free_at = 0.0

    def delay(_):
        nonlocal free_at
        free_at = max(free_at, scene.world.loop.time()) + seconds
        return free_at - scene.world.loop.time()

    return delay


def test_holders_renew_at_the_old_leader_while_their_handshakes_queue(scene, queues, monkeypatch):
    monkeypatch.setattr(departure, "AT_ONCE", 2)
    grants = [hold(scene, f"holder-{number}", ttl=3) for number in range(6)]
    queues.delay = one_at_a_time(scene, 1.2)
    former = scene.world.leader()
    took = begin_stop(scene, former)
    scene.run(QUICK)
    assert scene.world.leader() not in (None, former)
    assert (
        sum(nodes_of(scene, host).available().asked_to_move.is_set() for host in scene.clients) == 2
    )
    scene.world.until(lambda: took, 30, "the exit")
    assert took[0] > 2 * 3
    scene.run(4)
    assert all(grant.remaining() > 0 for grant in grants)


def test_stop_is_quick_although_a_client_waits_for_a_lock(scene):
    grant = hold(scene)
    connection = scene.clients["holder"]._binding.core.connection
    waiting = scene.start(
        "holder",
        lambda _: connection.request(
            "POST", "/v1/locks/holder/acquire", {"owner": "w", "ttl": 60, "wait": 60}, once=True
        ),
    )
    assert not waiting.done()
    assert stop(scene, scene.world.leader()) < QUICK
    assert grant.remaining() > 0


def test_holder_moves_over_its_standby(scene, queues, monkeypatch):
    monkeypatch.setattr(standby, "FIRST_DELAY", (1.0, 2.0))
    hold(scene)
    scene.world.until(lambda: nodes_of(scene)._standby.node, 10, "a standby")
    target = scene.world.members[nodes_of(scene)._standby.node].process
    queues.begun.clear()
    assert stop(scene, scene.world.leader()) < QUICK
    assert not queues.begun
    assert (len(target.app.context.standbys), len(target.app.context.departure)) == (0, 1)


def test_standby_does_not_delay_the_stop_of_its_node(scene, monkeypatch):
    monkeypatch.setattr(standby, "FIRST_DELAY", (1.0, 2.0))
    hold(scene)
    scene.world.until(lambda: nodes_of(scene)._standby.node, 10, "a standby")
    assert stop(scene, nodes_of(scene)._standby.node) < QUICK


def test_holder_with_one_address_moves_to_another_member(scene):
    scene.clients["holder"] = VirtualClient([port_of(scene, scene.world.leader())])
    grant = hold(scene, ttl=3)
    assert stop(scene, scene.world.leader()) < QUICK
    scene.run(4)
    assert grant.remaining() > 0


def test_holder_does_not_move_to_a_node_that_is_cut_off(scene):
    former = scene.world.leader()
    isolated = min(scene.world.members.keys() - {former})
    scene.clients["holder"] = VirtualClient([port_of(scene, it) for it in (former, isolated)])
    hold(scene)
    scene.cut_off(isolated)
    scene.run(3)
    stop(scene, former)
    assert not nodes_of(scene).available().url.endswith(f":{port_of(scene, isolated)}")


def test_node_does_not_wait_for_a_released_client(scene, queues, monkeypatch):
    monkeypatch.setattr(dialer, "_CAN_MOVE", {})
    hold(scene)
    queues.delay = lambda _: math.inf
    assert stop(scene, scene.world.leader()) < QUICK


def test_node_does_not_wait_for_a_client_that_other_nodes_refuse(scene, queues):
    def refuse(_):
        raise ConnectionRefusedError

    hold(scene)
    queues.delay = refuse
    assert stop(scene, scene.world.leader()) < QUICK


def test_whole_cluster_stops_without_waiting(scene):
    hold(scene)
    stops = [begin_stop(scene, member) for member in scene.world.members]
    scene.world.until(lambda: all(stops), 4, "all exits")


def test_node_gives_up_if_no_client_moves(scene, queues):
    hold(scene)
    queues.delay = lambda _: math.inf
    assert STUCK_AFTER < stop(scene, scene.world.leader()) < STUCK_AFTER + QUICK


def test_wait_is_bounded_although_clients_keep_moving(scene, queues, monkeypatch):
    monkeypatch.setattr(departure, "AT_ONCE", 1)
    monkeypatch.setattr(departure, "TIMEOUT", 3.0)
    for number in range(4):
        hold(scene, f"holder-{number}")
    queues.delay = lambda _: 2.0
    assert 3.0 < stop(scene, scene.world.leader()) < 3.0 + QUICK


def test_client_tries_again_after_it_has_abandoned_its_attempts(scene, queues, monkeypatch):
    monkeypatch.setattr(departure, "STUCK_AFTER", 2 * PATIENCE)
    monkeypatch.setattr("chaos.simulation.cluster.processes.STUCK_AFTER", 2 * PATIENCE)
    hold(scene)
    former = scene.world.leader()
    queues.delay = lambda _: math.inf
    took = begin_stop(scene, former)
    scene.run(PATIENCE - 1)
    queues.delay = lambda _: 0.0
    scene.world.until(lambda: took, PATIENCE, "the exit")
    assert not nodes_of(scene).available().url.endswith(f":{port_of(scene, former)}")


def test_stuck_clients_do_not_keep_the_others_from_moving(scene, queues, monkeypatch):
    monkeypatch.setattr(departure, "AT_ONCE", 2)
    former = scene.world.leader()
    for number in range(4):
        hold(scene, f"holder-{number}")
    streams = [nodes_of(scene, host).available() for host in scene.clients]
    for stream in streams[:2]:
        stream.asked_to_move = asyncio.Event()  # its task waits for the former event
    assert STUCK_AFTER < stop(scene, former) < 2 * STUCK_AFTER + QUICK
    assert all(nodes_of(scene, f"holder-{number}").available() for number in (2, 3))


@pytest.mark.parametrize("delay", [0.001, 0.05, 0.2])
def test_stop_just_after_a_stall_of_the_followers_waits_for_holders(scene, queues, delay):
    grants = [hold(scene, f"holder-{number}", ttl=3) for number in range(6)]
    former = scene.world.leader()
    queues.delay = lambda _: 4.0
    followers = sorted(scene.world.members.keys() - {former})
    for member in followers:
        scene.world.pause(member)
    scene.run(0.9)
    for member in followers:
        scene.world.resume(member)
    scene.run(delay)
    stop(scene, former)
    scene.run(6)
    assert all(grant.remaining() > 0 for grant in grants)


def test_node_transfers_its_leadership_again_after_the_wait(scene, queues, monkeypatch):
    async def fail_once(target):
        monkeypatch.setattr(process.members, "transfer", transfer)
        raise TransferFailed("no voter has responded", leader=former, member=target)

    hold(scene)
    queues.delay = lambda _: 2.0
    former = scene.world.leader()
    process = scene.world.members[former].process
    transfer = process.members.transfer
    monkeypatch.setattr(process.members, "transfer", fail_once)
    stop(scene, former)
    assert process.node.status().leader not in (None, former)


def test_node_that_is_stopping_is_not_ready(scene, queues):
    hold(scene)
    queues.delay = lambda _: 4.0
    stream = nodes_of(scene).available()
    begin_stop(scene, scene.world.leader())
    scene.run(QUICK)
    response = scene.start("holder", lambda _: stream.request("GET", "/readyz")).result()
    assert (response.status, response.value["reason"]) == (503, "stopping")


def test_last_node_does_not_wait(scene, queues):
    hold(scene)
    queues.delay = lambda _: math.inf
    last = scene.world.leader()
    for member in scene.world.members.keys() - {last}:
        scene.world.kill(member)
    scene.run(0.1)
    assert stop(scene, last) < STUCK_AFTER
