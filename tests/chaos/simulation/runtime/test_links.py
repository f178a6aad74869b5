"""The virtual network with limited bandwidth, loss, corruption and delayed bytes."""

from random import Random

import pytest

from tests.chaos.simulation.runtime.harness import PORT, World


def test_bytes_of_an_old_connection_come_after_those_of_a_newer_one():
    world = World()
    old, server = world.call()
    ends = world.net.hold_back("c", "s")
    old.transport.write(b"old ")
    server.transport.write(b"news")
    world.run(0.1)
    assert (server.data, old.data) == (b"", b"news")
    for end in ends:
        world.net.abandon(end)
    world.run(0.1)
    assert old.events == ["made", ("lost", "TimeoutError")]
    assert server.events == ["made"]
    newer, new_server = world.call()
    newer.transport.write(b"new")
    world.run(0.1)
    assert (server.data, new_server.data) == (b"", b"new")
    for end in ends:
        world.net.deliver_held(end)
    world.run(0.1)
    assert server.data == b"old "
    assert server.events == ["made", ("lost", "ConnectionResetError")]
    assert new_server.events == newer.events == ["made"]


def test_late_bytes_to_a_closed_socket_are_dropped():
    world = World()
    old, server = world.call()
    ends = world.net.hold_back("c", "s")
    old.transport.write(b"late")
    world.run(0.1)
    for end in ends:
        world.net.abandon(end)
    server.transport.abort()
    world.run(0.1)
    for end in ends:
        world.net.deliver_held(end)
    world.run(0.1)
    assert server.data == b""
    assert world.net._endpoints == {}


def test_bytes_of_a_killed_process_arrive_after_its_restart():
    world = World()
    old, server = world.call()
    ends = world.net.hold_back("c", "s")
    old.transport.write(b"last words")
    world.loop.kill("c")
    world.run(0.1)
    assert server.events == ["made"]
    _, new_server = world.call()
    for end in ends:
        world.net.deliver_held(end)
    world.run(0.1)
    assert server.data == b"last words"
    assert server.events[-1] == ("lost", "ConnectionResetError")
    assert new_server.events == ["made"]


def test_held_bytes_survive_a_healed_partition_in_order():
    world = World()
    client, server = world.call()
    (end,) = world.net.hold_back("c", "s")
    client.transport.write(b"1")
    world.run(0.1)
    world.net.cut("c", "s")
    client.transport.write(b"2")
    world.run(0.1)
    world.net.heal("c", "s")
    world.run(1.5)
    assert server.data == b""
    world.net.deliver_held(end)
    client.transport.write(b"3")
    world.run(0.1)
    assert server.data == b"123"
    assert client.events == server.events == ["made"]


def test_connections_that_are_made_later_are_not_held_back():
    world = World()
    world.call()
    world.net.hold_back("c", "s")
    client, server = world.call()
    client.transport.write(b"x")
    world.run(0.1)
    assert server.data == b"x"


def test_narrow_link_takes_as_long_as_its_bytes_do():
    world = World()
    client, server = world.call()
    world.net.narrow("c", "s", 1000.0)
    for _ in range(20):
        client.transport.write(b"x" * 100)
        world.run(0.001)
    server.transport.write(b"back")
    world.run(0.98)
    assert client.data == b"back"
    assert 800 <= len(server.data) <= 1000
    world.run(1.2)
    assert len(server.data) == 2000
    world.net.narrow("c", "s", 0.0)
    client.transport.write(b"y" * 1000)
    world.run(0.01)
    assert len(server.data) == 3000


def test_narrow_link_that_is_wide_again_keeps_the_order():
    world = World()
    client, server = world.call()
    world.net.narrow("c", "s", 10.0)
    for n in range(10):
        client.transport.write(bytes([n]) * 10)
        world.run(0.001)
    world.net.narrow("c", "s", 0.0)
    client.transport.write(b"end")
    world.run(3)
    assert server.data == b"".join(bytes([n]) * 10 for n in range(10)) + b"end"


def test_lost_segment_is_retransmitted_and_delays_later_ones():
    world = World()
    client, server = world.call()
    world.net.loss = 0.2
    late = 0
    for n in range(100):
        client.transport.write(bytes([n]))
        world.run(0.05)
        late += len(server.data) <= n
    assert 10 < late < 90
    world.net.loss = 0.0
    world.run(2)
    assert server.data == bytes(range(100))
    assert client.events == server.events == ["made"]


def test_damage_is_one_bit_of_one_segment_between_those_two():
    world = World()
    client, server = world.call()
    other, other_server = world.call("d")
    world.net.damage("c", "s", Random(1))
    for tape in (other, client, client):
        tape.transport.write(b"abcdefgh")
        world.run(0.1)
    assert other_server.data == b"abcdefgh"
    assert len(server.data) == 16
    wrong = [a ^ b for a, b in zip(server.data, b"abcdefgh" * 2, strict=True) if a != b]
    assert len(wrong) == 1
    assert wrong[0].bit_count() == 1
    assert server.data.endswith(b"abcdefgh")


def test_all_connections_break_at_once():
    world = World()
    tapes = [*world.call("c"), *world.call("d")]
    world.net.reset_all()
    world.run(0.1)
    assert {tuple(tape.events) for tape in tapes} == {("made", ("lost", "ConnectionResetError"))}


def test_start_of_a_connection_is_recorded():
    world = World()
    client, server = world.call()
    server.transport.write(b"answer")
    written = b""
    for n in range(200):
        written += bytes([n]) * 10
        client.transport.write(bytes([n]) * 10)
        world.run(0.01)
    recorded = world.net.recordings[PORT]
    assert len(recorded) > 1000
    assert written.startswith(recorded)
    assert world.net.recordings.keys() == {PORT}


@pytest.mark.parametrize("what", ["cut", "slow", "narrow", "late", "loss", "damage"])
def test_heal_all_ends_every_fault(what: str):
    world = World()
    client, server = world.call()
    assert world.net.is_healthy
    if what == "cut":
        world.net.cut("c", "s")
    elif what == "slow":
        world.net.slow("c", "s", 100.0)
    elif what == "narrow":
        world.net.narrow("c", "s", 1.0)
    elif what == "late":
        world.net.hold_back("c", "s")
    elif what == "loss":
        world.net.loss = world.net.loss_reset = 1.0
    else:
        world.net.damage("c", "s", Random(1))
    assert not world.net.is_healthy
    world.net.heal_all()
    assert world.net.is_healthy
    client.transport.write(b"hello")
    world.run(0.05)
    assert server.data == b"hello"
