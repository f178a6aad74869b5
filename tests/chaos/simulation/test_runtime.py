"""The simulated loop and network are as harsh as real ones.

A runtime that is too harsh fails clean seeds. These tests cover the opposite: if one of these
behaviours were lost, every seed would still pass and find less.
"""

import asyncio
import gc
from random import Random
from typing import Any

import pytest

from chaos.simulation.runtime.disk import SimDisk
from chaos.simulation.runtime.endpoint import WINDOW
from chaos.simulation.runtime.environment import SimEnvironment
from chaos.simulation.runtime.loop import VirtualLoop

PORT = 7001


class End(asyncio.Protocol):
    """Protocol that records the received bytes. `lost` is the exception that ended it."""

    def __init__(self) -> None:
        self.transport: Any = None
        self.pieces: list[bytes] = []
        self.lost: Exception | None = None
        self.is_throttled = False

    @property
    def data(self) -> bytes:
        return b"".join(self.pieces)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport

    def data_received(self, data: bytes) -> None:
        self.pieces.append(data)

    def pause_writing(self) -> None:
        self.is_throttled = True

    def connection_lost(self, exc: Exception | None) -> None:
        self.lost = exc


class Hosts:
    """A network in which `client` on host "c" is connected to `server` on host "s"."""

    def __init__(self) -> None:
        self.loop = VirtualLoop(1)
        self.net = self.loop.net
        self.accepted: list[End] = []
        with self.loop.host("s"):
            self.loop.create_task(self.loop.create_server(self._accept, port=PORT))
        self.client = self.connect()
        self.server = self.accepted[0]

    def _accept(self) -> End:
        self.accepted.append(End())
        return self.accepted[-1]

    def connect(self) -> End:
        """Start to connect. The result has a transport once that has succeeded."""
        end = End()
        with self.loop.host("c"):
            self.loop.create_task(self.loop.create_connection(lambda: end, port=PORT))
        self.run(0.1)
        return end

    def run(self, seconds: float) -> None:
        self.loop.run_until(self.loop.time() + seconds)


@pytest.fixture
def hosts() -> Hosts:
    return Hosts()


def test_seed_orders_simultaneous_timers() -> None:
    def order(seed: int) -> list[int]:
        loop, fired = VirtualLoop(seed), []
        for number in range(10):
            loop.call_later(1.0, fired.append, number)
        loop.run_until(loop.time() + 2)
        return fired

    assert order(1) == order(1) != order(2)


def test_exceptions_of_callbacks_and_tasks_are_reported() -> None:
    async def fail() -> None:
        raise ValueError

    loop = VirtualLoop(1)
    loop.call_later(0.5, divmod, 1, 0)
    loop.create_task(fail())
    with pytest.raises(ExceptionGroup) as caught:
        loop.run_until(loop.time() + 1)
    assert {type(error) for error in caught.value.exceptions} == {ZeroDivisionError, ValueError}


def test_paused_host_runs_late_and_killed_host_never_cleans_up() -> None:
    loop, events = VirtualLoop(1, start=0.0), []

    async def tick() -> None:
        try:
            while True:
                await asyncio.sleep(1)
                events.append(loop.time())
        finally:
            events.append("cleaned up")

    with loop.host("n1"):
        loop.create_task(tick())
    for until, action in ((1.5, loop.pause), (5.5, loop.resume), (7.0, loop.kill)):
        loop.run_until(until)
        action("n1")
    loop.run_until(10.0)
    gc.collect(1)
    assert events == [1.0, 5.5, 6.5]


def test_timers_follow_their_clock_and_jobs_wait_for_the_disk() -> None:
    loop, done = VirtualLoop(1, start=0.0), {}
    with loop.host("n1"):
        env = SimEnvironment(loop, SimDisk(), Random(1), rate=2.0, sync=(1, 1), stopped=pytest.fail)
        loop.call_later(1.0, lambda: done.update(timer=loop.time()))
        env.stall(3.0)
        env.run(lambda: None, lambda *_: done.update(job=loop.time()))
    loop.run_until(5.0)
    assert done == {"timer": 0.5, "job": 4.0}


def test_job_with_several_syncs_speeds_up_when_the_disk_recovers() -> None:
    loop, disk, done = VirtualLoop(1, start=0.0), SimDisk(), []

    def sync_thrice() -> None:
        disk.syncs += 3

    with loop.host("n1"):
        env = SimEnvironment(loop, disk, Random(1), rate=1.0, sync=(5, 5), stopped=pytest.fail)
        env.run(sync_thrice, lambda *_: done.append(loop.time()))
    loop.run_until(6.0)
    env.sync = (1, 1)
    loop.run_until(20.0)
    assert done == [11.0]


def test_failed_write_is_half_done() -> None:
    disk = SimDisk()
    file = disk.open("file", create=True)
    disk.fail_next = "write"
    with pytest.raises(OSError, match="Input/output error"):
        file.write(b"abcdef")
    assert disk.content("file") == b"abc"


def test_writes_are_split_anywhere(hosts: Hosts) -> None:
    for _ in range(200):
        hosts.client.transport.write(b"abcdefgh")
        hosts.run(0.01)
    assert hosts.server.data == b"abcdefgh" * 200
    assert {1, 4, 7} <= {len(piece) for piece in hosts.server.pieces}


def test_paused_receiver_throttles_the_sender_but_accepts_connections(hosts: Hosts) -> None:
    hosts.loop.pause("s")
    hosts.client.transport.write(bytes(2 * WINDOW))
    assert hosts.connect().transport is not None
    assert hosts.client.is_throttled
    hosts.loop.resume("s")
    hosts.run(1)
    assert len(hosts.server.data) == 2 * WINDOW


def test_killed_sender_loses_unsent_bytes_and_resets_its_peer(hosts: Hosts) -> None:
    hosts.client.transport.write(bytes(2 * WINDOW))
    hosts.loop.kill("c")
    hosts.run(1)
    assert len(hosts.server.data) <= WINDOW
    assert isinstance(hosts.server.lost, ConnectionResetError)


def test_close_with_unread_bytes_resets_the_peer(hosts: Hosts) -> None:
    hosts.server.transport.pause_reading()
    hosts.client.transport.write(b"never read")
    hosts.run(0.1)
    hosts.server.transport.close()
    hosts.run(0.1)
    assert isinstance(hosts.client.lost, ConnectionResetError)


def test_one_way_partition_silently_delays_bytes_and_connections(hosts: Hosts) -> None:
    hosts.net.cut("c", "s", both=False)
    hosts.client.transport.write(b"request")
    hosts.server.transport.write(b"event")
    second = hosts.connect()
    hosts.run(2)
    assert (hosts.server.data, hosts.client.data, second.transport) == (b"", b"event", None)
    hosts.net.heal("c", "s")
    hosts.run(3)
    assert hosts.server.data == b"request"
    assert second.transport is not None


def test_partition_hides_a_kill_until_the_connection_times_out(hosts: Hosts) -> None:
    hosts.net.cut("c", "s")
    hosts.loop.kill("s")
    hosts.run(0.9 * hosts.net.tcp_timeout)
    assert hosts.client.lost is None
    hosts.run(0.4 * hosts.net.tcp_timeout)
    assert isinstance(hosts.client.lost, TimeoutError)


def test_bytes_of_an_old_connection_arrive_after_those_of_a_new_one(hosts: Hosts) -> None:
    (old,) = hosts.net.hold_back("c", "s")
    hosts.client.transport.write(b"old")
    hosts.loop.kill("c")
    hosts.connect().transport.write(b"new")
    hosts.run(0.1)
    assert [end.data for end in hosts.accepted] == [b"", b"new"]
    hosts.net.deliver_held(old)
    hosts.run(0.1)
    assert hosts.server.data == b"old"
