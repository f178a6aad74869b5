"""The system calls of the background loop, and the events that it must not miss without them."""

import asyncio
import selectors
import socket
from contextlib import closing

import pytest

from raftcoord.client.runtime import event_loop
from raftcoord.client.runtime.event_loop import MAX_SKIPPED, SKIP_FOR, RunningLoop, new_loop


class Probe:
    """A loop whose selector has a manual clock, and records the timeouts of its polls."""

    def __init__(self, monkeypatch):
        self.time, self.polls = 0.0, []
        select = selectors.DefaultSelector.select

        def record(selector, timeout=None):
            if selector is self.loop._selector:
                self.polls.append(timeout)
            return select(selector, timeout)

        self.loop = new_loop(RunningLoop())
        monkeypatch.setattr(selectors.DefaultSelector, "select", record)
        monkeypatch.setattr(event_loop, "monotonic", lambda: self.time)

    def steps_until_input_is_read(self, seconds_per_step):
        async def main():
            steps, readable = 0, asyncio.Event()
            self.loop.add_reader(ours, readable.set)
            theirs.send(b"x")
            while not readable.is_set() and steps < 100:
                steps, self.time = steps + 1, self.time + seconds_per_step
                await asyncio.sleep(0)
            self.loop.remove_reader(ours)
            return steps

        ours, theirs = socket.socketpair()
        with ours, theirs:
            return self.loop.run_until_complete(main())


@pytest.fixture
def probe(monkeypatch):
    made = Probe(monkeypatch)
    with closing(made.loop):
        yield made


def test_few_steps_of_a_task_need_no_poll(probe):
    async def main():
        for _ in range(3):
            await asyncio.sleep(0)

    probe.loop.run_until_complete(main())
    assert probe.polls == []


def test_busy_task_does_not_keep_input_waiting(probe):
    assert probe.steps_until_input_is_read(0.0) <= MAX_SKIPPED + 2


def test_input_is_read_first_after_a_stall(probe):
    assert probe.steps_until_input_is_read(SKIP_FOR) == 2


def test_wake_up_is_read_once_and_a_job_that_arrives_then_is_not_missed(probe):
    loop, clear, polls_before = probe.loop, probe.loop.clear_wake_ups, []

    def clear_with_a_late_job():
        polls_before.append(len(probe.polls))
        loop.call_soon_threadsafe(loop.stop)
        clear()

    loop.clear_wake_ups = clear_with_a_late_job
    loop.call_soon_threadsafe(lambda: None)
    loop.call_later(5, loop.stop)
    loop.run_forever()
    assert polls_before == [len(probe.polls)] == [1]


def test_connection_reads_in_pieces_that_need_no_mapped_memory(probe):
    sizes = []

    class Socket(socket.socket):
        def recv(self, size):
            sizes.append(size)
            return super().recv(size)

    async def main():
        reader, writer = await asyncio.open_connection(sock=Socket(fileno=ours.detach()))
        theirs.send(b"x")
        assert await reader.read(1) == b"x"
        writer.close()
        await writer.wait_closed()

    ours, theirs = socket.socketpair()
    with theirs:
        probe.loop.run_until_complete(main())
    assert 0 < max(sizes) < 128 * 1024  # glibc's M_MMAP_THRESHOLD
