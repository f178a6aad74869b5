"""Tests of the link proxy on loopback."""

from __future__ import annotations

import contextlib
import errno
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from chaos.nemesis.fault import Rule
from chaos.nemesis.network.links import LinksFailed, ProxiedLinks
from chaos.nemesis.network.proxy import HOST
from cluster.data.layout import free_port, is_free
from cluster.processes import birth
from raftcoord.consensus.transport.handshake import Hello

SOON = 10.0
QUIET = 0.25
LONG = 60.0
"""A delay in seconds above `SOON`, so that a test times out if it is wrongly applied."""


class Ends:
    """Both ends of a proxied connection, after the hello."""

    def __init__(self, near: socket.socket, far: socket.socket) -> None:
        self.near, self.far = near, far

    def close(self) -> None:
        self.near.close()
        self.far.close()


class World:
    """Listening members behind a proxy."""

    def __init__(self, folder: Path) -> None:
        port = free_port(6)
        self.ports = {f"n{i + 1}": (port + 2 * i, port + 2 * i + 1) for i in range(3)}
        self.listeners = {
            node: socket.create_server((HOST, inner)) for node, (_, inner) in self.ports.items()
        }
        for listener in self.listeners.values():
            listener.settimeout(SOON)
        self.markers = {node: str(folder / f"{node}.toml") for node in self.ports}
        self.links = ProxiedLinks(self.ports, folder / "links.log", "seed", self.markers)
        self.links.start()
        self.open: list[socket.socket] = []

    def call(self, source: str, target: str) -> socket.socket:
        """Dial and send the hello without waiting for the target."""
        near = socket.create_connection((HOST, self.ports[target][0]), SOON)
        near.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        near.sendall(Hello("c", source, target, 1, 1, b"0" * 16).pack())
        self.open.append(near)
        return near

    def connect(self, source: str, target: str) -> Ends:
        near = self.call(source, target)
        far = self.listeners[target].accept()[0]
        far.settimeout(SOON)
        far.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.open.append(far)
        hello = read(far, len(Hello("c", source, target, 1, 1, b"").pack()))
        assert Hello.unpack(hello).node == source
        return Ends(near, far)

    def close(self) -> None:
        self.links.stop()
        for one in [*self.open, *self.listeners.values()]:
            one.close()


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[World]:
    made = World(tmp_path_factory.mktemp("links"))
    yield made
    made.close()


@pytest.fixture
def world(shared: World) -> Iterator[World]:
    """Yield the shared proxy, then remove its rules and connections."""
    yield shared
    for owner in ("me", "slow", "cut"):
        shared.links.heal(owner)
    for one in shared.open:
        one.close()
    shared.open.clear()


@pytest.fixture
def alone(tmp_path: Path) -> Iterator[World]:
    """Yield a separate proxy that the test may break."""
    made = World(tmp_path)
    yield made
    made.close()


def read(end: socket.socket, count: int) -> bytes:
    data = b""
    while len(data) < count:
        more = end.recv(count - len(data))
        assert more, f"it ended after {len(data)} of {count} bytes"
        data += more
    return data


def hears_nothing(end: socket.socket) -> bool:
    end.settimeout(QUIET)
    try:
        return end.recv(1) is None
    except TimeoutError:
        return True
    finally:
        end.settimeout(SOON)


def is_reset(end: socket.socket) -> bool:
    try:
        while end.recv(1 << 16):
            pass
    except ConnectionResetError:
        return True
    return False


ENCRYPTED = b"\x16\x03\x01"
DIALS = f"""
import socket, sys
near = socket.create_connection(("{HOST}", int(sys.argv[1])))
near.sendall({ENCRYPTED!r})
sys.stdin.read()
"""


def test_tls_peer_is_identified_by_its_process(world: World) -> None:
    """Two nodes dial the same target, and only the held one is blocked."""
    world.links.apply_rules("cut", [Rule("n1", "n2", hold=True)])
    port = str(world.ports["n2"][0])
    callers = [
        subprocess.Popen(
            [sys.executable, "-c", DIALS, port, world.markers[node]], stdin=subprocess.PIPE
        )
        for node in ("n1", "n3")
    ]
    try:
        far = world.listeners["n2"].accept()[0]
        far.settimeout(SOON)
        world.open.append(far)
        assert read(far, 3) == ENCRYPTED
        callers[1].communicate(timeout=SOON)
        assert far.recv(1) == b""  # this connection came from n3
        world.links.heal("cut")
        late = world.listeners["n2"].accept()[0]
        late.settimeout(SOON)
        world.open.append(late)
        assert read(late, 3) == ENCRYPTED
    finally:
        for caller in callers:
            caller.kill()
            caller.communicate()


def test_tls_connection_from_an_unknown_process_is_closed(world: World) -> None:
    near = socket.create_connection((HOST, world.ports["n2"][0]), SOON)
    world.open.append(near)
    near.sendall(ENCRYPTED)
    assert is_reset(near) or near.recv(1) == b""


def test_all_passes_in_both_directions(world: World) -> None:
    before = world.links.counters()
    ends = world.connect("n1", "n2")
    ends.near.sendall(b"there")
    assert read(ends.far, 5) == b"there"
    ends.far.sendall(b"back")
    assert read(ends.near, 4) == b"back"
    after = world.links.counters()
    assert (after.connections, after.resets, after.affected) == (
        before.connections + 1,
        before.resets,
        before.affected,
    )


def test_a_member_that_does_not_read_makes_the_other_wait_and_nothing_is_lost(world: World) -> None:
    ends = world.connect("n1", "n2")
    ends.near.settimeout(0.3)
    sent = 0
    block = bytes(range(256)) * 256
    with contextlib.suppress(TimeoutError):
        while sent < 64 << 20:
            sent += ends.near.send(block[sent % 256 :])
    assert sent < 64 << 20, "the proxy takes whatever comes"
    got = read(ends.far, sent)
    assert got == (bytes(range(256)) * (sent // 256 + 1))[:sent]


def test_one_way_is_held_and_what_waits_arrives_late(world: World) -> None:
    ends = world.connect("n1", "n2")
    world.links.apply_rules("me", [Rule("n1", "n2", hold=True)])
    ends.near.sendall(b"one")
    ends.near.sendall(b"two")
    ends.far.sendall(b"back")
    assert read(ends.near, 4) == b"back"
    assert hears_nothing(ends.far)
    world.links.heal("me")
    assert read(ends.far, 6) == b"onetwo"


def test_rule_applies_whichever_side_dialled(world: World) -> None:
    called, other = world.connect("n2", "n1"), world.connect("n3", "n1")
    world.links.apply_rules("me", [Rule("n1", "n2", hold=True)])
    called.far.sendall(b"from n1 to n2")
    other.far.sendall(b"from n1 to n3")
    assert read(other.near, 13) == b"from n1 to n3"
    assert hears_nothing(called.near)


def test_held_link_delays_the_close(world: World) -> None:
    ends = world.connect("n1", "n2")
    world.links.apply_rules("me", [Rule("n1", "n2", hold=True)])
    ends.near.sendall(b"last words")
    ends.near.close()
    assert hears_nothing(ends.far)
    world.links.heal("me")
    assert read(ends.far, 10) == b"last words"
    assert ends.far.recv(1) == b""


def test_a_call_is_answered_when_the_link_is_back(world: World) -> None:
    world.links.apply_rules("me", [Rule("n1", "n2", hold=True)])
    near = world.call("n1", "n2")
    world.listeners["n2"].settimeout(QUIET)
    with pytest.raises(TimeoutError):
        world.listeners["n2"].accept()
    world.listeners["n2"].settimeout(SOON)
    world.links.heal("me")
    far = world.listeners["n2"].accept()[0]
    far.sendall(b"hello")
    assert read(near, 5) == b"hello"
    far.close()


def test_delay_preserves_order(world: World) -> None:
    ends = world.connect("n1", "n2")
    world.links.apply_rules("me", [Rule("n1", "n2", delay=0.2, jitter=0.1)])
    began = time.monotonic()
    for number in range(20):
        ends.near.sendall(bytes([number]))
        time.sleep(0.005)  # send separate chunks
    assert read(ends.far, 20) == bytes(range(20))
    assert time.monotonic() - began >= 0.3
    world.links.apply_rules("me", [Rule("n1", "n2", delay=LONG)])
    ends.far.sendall(b"x")
    assert read(ends.near, 1) == b"x"
    world.links.heal("me")
    ends.near.sendall(b"y")
    assert read(ends.far, 1) == b"y"


def test_disturbances_add_up_and_are_taken_back_one_by_one(world: World) -> None:
    ends = world.connect("n1", "n2")
    world.links.apply_rules("slow", [Rule("n1", "n2", delay=0.2)])
    world.links.apply_rules("cut", [Rule("n1", "n2", hold=True)])
    ends.near.sendall(b"x")
    assert hears_nothing(ends.far)
    world.links.heal("cut")
    assert read(ends.far, 1) == b"x"
    world.links.apply_rules("me", [Rule("n1", "n2", delay=0.2)])
    began = time.monotonic()
    ends.near.sendall(b"y")
    assert read(ends.far, 1) == b"y"
    assert time.monotonic() - began >= 0.39
    world.links.apply_rules("me", [Rule("n1", "n2", delay=LONG)])
    world.links.heal("me")
    began = time.monotonic()
    ends.near.sendall(b"z")
    assert read(ends.far, 1) == b"z"
    assert time.monotonic() - began >= 0.19


def test_lost_data_arrives_after_the_retransmission_timeout(world: World) -> None:
    ends = world.connect("n1", "n2")
    world.links.apply_rules("me", [Rule("n1", "n2", loss=0.3)])
    times: list[float] = []
    for number in range(40):
        if any(taken < 0.1 for taken in times) and any(taken >= 0.2 for taken in times):
            return
        began = time.monotonic()
        ends.near.sendall(bytes([number]))
        assert read(ends.far, 1) == bytes([number])
        times.append(time.monotonic() - began)
    raise AssertionError(f"all or none were lost: {times}")


def test_a_connection_is_reset_for_both(world: World) -> None:
    hit, spared = world.connect("n1", "n2"), world.connect("n3", "n2")
    before = world.links.counters().resets
    world.links.reset([("n2", "n1")])
    assert is_reset(hit.near)
    assert is_reset(hit.far)
    spared.near.sendall(b"x")
    assert read(spared.far, 1) == b"x"
    assert world.links.counters().resets == before + 1


def test_pieces_can_break_a_connection(world: World) -> None:
    ends = world.connect("n1", "n2")
    world.links.apply_rules("me", [Rule("n1", "n2", reset=1.0)])
    ends.near.sendall(b"x")
    assert is_reset(ends.near)
    assert is_reset(ends.far)


def test_a_storm_goes_on_until_it_is_over(world: World) -> None:
    world.links.apply_rules("me", [Rule("n1", "n2", storm=0.05)])
    for _ in range(3):
        ends = world.connect("n1", "n2")
        assert is_reset(ends.near)
    world.links.heal("me")
    ends = world.connect("n1", "n2")
    assert hears_nothing(ends.far)
    ends.near.sendall(b"x")
    assert read(ends.far, 1) == b"x"


def test_a_call_to_a_dead_member_ends(alone: World) -> None:
    alone.listeners["n2"].close()
    near = alone.call("n1", "n2")
    with contextlib.suppress(ConnectionResetError):
        assert near.recv(1) == b""


def test_connection_without_a_hello_is_closed(world: World) -> None:
    near = socket.create_connection((HOST, world.ports["n1"][0]), SOON)
    world.open.append(near)
    near.sendall(b"GET / HTTP/1.1\r\n" + b"x" * 300)
    with contextlib.suppress(ConnectionResetError):
        assert near.recv(1) == b""


def test_proxy_exits_with_the_runner_and_frees_its_ports(alone: World) -> None:
    process = alone.links._process
    assert process is not None
    assert process.stdin is not None
    process.stdin.close()  # as when the runner exits
    assert process.wait(SOON) == 0
    assert all(is_free(port) for port, _ in alone.ports.values())
    assert birth(process.pid) is None


def test_a_proxy_that_is_gone_is_no_fault_of_the_cluster(alone: World) -> None:
    process = alone.links._process
    assert process is not None
    process.send_signal(signal.SIGKILL)
    process.wait(SOON)
    with pytest.raises(LinksFailed):
        alone.links.apply_rules("me", [])


def test_port_in_use_is_reported(tmp_path: Path) -> None:
    port = free_port(2)
    with socket.create_server((HOST, port)):
        links = ProxiedLinks({"n1": (port, port + 1)}, tmp_path / "links.log")
        with pytest.raises(LinksFailed, match=str(errno.EADDRINUSE)):
            links.start()
        links.stop()


def test_proxy_adds_little_latency(world: World) -> None:
    def round_trips(near: socket.socket, far: socket.socket) -> float:
        times = []
        for _ in range(300):
            began = time.perf_counter()
            near.sendall(b"x" * 200)
            read(far, 200)
            far.sendall(b"y")
            read(near, 1)
            times.append(time.perf_counter() - began)
        return min(times)  # the machine may be busy

    ends = world.connect("n1", "n2")
    through = round_trips(ends.near, ends.far)
    near = socket.create_connection((HOST, world.ports["n2"][1]), SOON)
    near.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    far = world.listeners["n2"].accept()[0]
    far.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    straight = round_trips(near, far)
    near.close()
    far.close()
    print(f"a round trip: {straight * 1e6:.0f} µs straight, {through * 1e6:.0f} µs through it")
    assert through - straight < 0.005
