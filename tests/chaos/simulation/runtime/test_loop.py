"""The virtual loop: order, time, hosts, errors."""

import asyncio
import gc
import os
import subprocess
import sys
import time
from typing import Any

import pytest

from chaos.simulation.runtime.loop import VirtualLoop


def test_callbacks_are_first_in_first_out():
    loop, seen = VirtualLoop(1), []
    for n in range(5):
        loop.call_soon(seen.append, n)
    loop.call_soon(lambda: loop.call_soon(seen.append, "later"))
    loop.call_soon(seen.append, 5)
    loop.run_until(loop.time())
    assert seen == [0, 1, 2, 3, 4, 5, "later"]


def test_time_jumps_between_timers_and_stops_at_the_limit():
    loop, seen = VirtualLoop(1, start=0.0), []
    for delay in (3.0, 1.0, 2.0):
        loop.call_later(delay, lambda: seen.append(loop.time()))
    loop.run_until(2.5)
    assert (seen, loop.time()) == ([1.0, 2.0], 2.5)
    loop.run_until(10.0)
    assert (seen, loop.time()) == ([1.0, 2.0, 3.0], 10.0)


def test_timer_of_the_past_fires_now():
    loop, seen = VirtualLoop(1, start=5.0), []
    loop.call_at(2.0, lambda: seen.append(loop.time()))
    loop.run_until(6.0)
    assert seen == [5.0]


def order_of_equals(seed: int) -> list[int]:
    loop, seen = VirtualLoop(seed), []
    for n in range(10):
        loop.call_at(loop.time() + 1.0, seen.append, n)
    loop.run_until(loop.time() + 2)
    return seen


def test_timers_of_one_time_are_ordered_by_the_seed():
    orders = [order_of_equals(seed) for seed in range(5)]
    assert all(sorted(order) == list(range(10)) for order in orders)
    assert len({tuple(order) for order in orders}) > 1
    assert order_of_equals(3) == orders[3]


def test_cancelled_callbacks_and_timers_do_not_run_and_do_not_pile_up():
    loop, seen = VirtualLoop(1), []
    loop.call_soon(seen.append, 1).cancel()
    for _ in range(10_000):
        loop.call_later(1000.0, seen.append, 2).cancel()
    assert len(loop._timers) < 300
    loop.call_later(1.0, seen.append, 3)
    loop.run_until(loop.time() + 2000)
    assert seen == [3]
    assert loop._cancelled == 0


def test_timer_cancelled_by_a_simultaneous_timer():
    loop, seen = VirtualLoop(1), []
    timers: list[asyncio.TimerHandle] = []

    def fire(n: int) -> None:
        seen.append(n)
        timers[1 - n].cancel()

    timers += [loop.call_at(loop.time() + 1, fire, n) for n in range(2)]
    loop.run_until(loop.time() + 2)
    assert len(seen) == 1


def test_tasks_sleep_in_virtual_time():
    loop = VirtualLoop(1, start=0.0)

    async def scenario() -> list[float]:
        times = []
        for delay in (3600.0, 0.5, 0.0):
            await asyncio.sleep(delay)
            times.append(asyncio.get_running_loop().time())
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(7):
                await asyncio.get_running_loop().create_future()
        return [*times, loop.time()]

    assert loop.run_until_complete(scenario()) == [3600.0, 3600.5, 3600.5, 3607.5]


def test_works_with_asyncio_runner():
    async def scenario() -> str:
        await asyncio.gather(*(asyncio.sleep(n) for n in range(3)))
        return "done"

    with asyncio.Runner(loop_factory=lambda: VirtualLoop(1)) as runner:
        assert runner.run(scenario()) == "done"


def test_future_that_nothing_will_settle():
    loop = VirtualLoop(1)
    with pytest.raises(RuntimeError, match="nothing is left"):
        loop.run_until_complete(loop.create_future())


def test_task_names_do_not_depend_on_the_process():
    async def nothing() -> None:
        return

    names = []
    for _ in range(2):
        loop = VirtualLoop(1)
        names.append([loop.create_task(nothing()).get_name() for _ in range(2)])
        loop.run_until(loop.time())
    assert names == [["task-1", "task-2"]] * 2


def test_run_until_a_condition():
    loop, seen = VirtualLoop(1, start=0.0), []
    for n in range(10):
        loop.call_later(n + 1, seen.append, n)
    assert loop.run_until_condition(lambda: len(seen) == 3, 100)
    assert (seen, loop.time()) == ([0, 1, 2], 3.0)
    assert not loop.run_until_condition(lambda: len(seen) == 99, 4)
    assert loop.time() == 7.0


def test_stop_ends_a_run():
    loop = VirtualLoop(1, start=0.0)
    loop.call_later(5, loop.stop)
    loop.call_later(6, lambda: None)
    loop.run_forever()
    assert loop.time() == 5.0


def test_callback_exceptions_are_raised_after_the_run():
    loop, seen = VirtualLoop(1), []

    async def broken() -> None:
        raise ValueError("in a task")

    with loop.host("n1"):
        loop.call_soon(lambda: 1 // 0)
        loop.create_task(broken())
    loop.call_later(1, seen.append, 1)
    with pytest.raises(ExceptionGroup) as caught:
        loop.run_until(loop.time() + 2)
    assert seen == [1]
    assert {type(error) for error in caught.value.exceptions} == {ZeroDivisionError, ValueError}
    assert "n1" in str(caught.value)
    assert "in a task" in str(caught.value)
    loop.run_until(loop.time() + 1)


def test_callback_exceptions_can_be_inspected():
    loop = VirtualLoop(1, start=3.0)
    with loop.host("n1"):
        loop.call_soon({}.__getitem__, 1)
    loop.run_until(4.0, check=False)
    (error,) = loop.errors
    assert (error.time, error.host, type(error.exception)) == (3.0, "n1", KeyError)
    assert "KeyError: 1" in error.text
    with pytest.raises(ExceptionGroup):
        loop.raise_errors()
    assert loop.errors == []


def test_livelock_is_detected(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr("chaos.simulation.runtime.timeline.LIVELOCK_LIMIT", 1000)
    loop = VirtualLoop(1)

    def again() -> None:
        loop.call_soon(again)

    loop.call_soon(again)
    with pytest.raises(RuntimeError, match="livelock"):
        loop.run_until(loop.time() + 1)


@pytest.mark.parametrize(
    "what", ["add_reader", "run_in_executor", "getaddrinfo", "add_signal_handler", "sock_connect"]
)
def test_real_io_is_rejected(what: str):
    with pytest.raises(RuntimeError, match="no real"):
        getattr(VirtualLoop(1), what)(1, 2)


class Ticking:
    """A host that records the time every second, and again 0.1 s later."""

    def __init__(self, loop: VirtualLoop, name: str) -> None:
        self.loop, self.notes, self.echoes = loop, [], []
        with loop.host(name):
            loop.create_task(self.tick())

    async def tick(self) -> None:
        try:
            while True:
                await asyncio.sleep(1)
                self.notes.append(self.loop.time())
                self.loop.call_later(0.1, lambda: self.echoes.append(self.loop.time()))
        finally:
            self.notes.append("cleaned up")


def test_paused_host_stands_still_and_then_catches_up():
    loop = VirtualLoop(1, start=0.0)
    paused, other = Ticking(loop, "n1"), Ticking(loop, "n2")
    loop.run_until(1.05)
    loop.pause("n1")
    loop.run_until(5.5)
    assert (paused.notes, paused.echoes) == ([1.0], [])
    assert other.notes == [1.0, 2.0, 3.0, 4.0, 5.0]
    loop.resume("n1")
    loop.run_until(7.0)
    # Its timers fired late, and its next sleep started from then.
    assert paused.notes == [1.0, 5.5, 6.5]
    assert paused.echoes == [5.5, 5.6, 6.6]


def test_host_that_pauses_itself():
    loop, seen = VirtualLoop(1), []
    with loop.host("n1"):
        loop.call_soon(lambda: (loop.pause("n1"), loop.call_soon(seen.append, 1)))
    loop.run_until(loop.time() + 5)
    assert seen == []
    loop.resume("n1")
    loop.run_until(loop.time())
    assert seen == [1]


@pytest.mark.parametrize("paused", [False, True])
def test_killed_host_never_runs_again_and_cleans_nothing_up(paused: bool):
    loop = VirtualLoop(1, start=0.0)
    killed, other = Ticking(loop, "n1"), Ticking(loop, "n2")
    loop.run_until(1.05)
    if paused:
        loop.pause("n1")
        loop.run_until(2.05)
    loop.kill("n1")
    assert not loop.is_alive("n1")
    loop.run_until(4.5)
    assert (killed.notes, killed.echoes) == ([1.0], [])
    again = Ticking(loop, "n1")
    loop.run_until(5.6)
    gc.collect()
    assert again.notes == [5.5]
    assert killed.notes == [1.0]
    assert len(other.notes) == 5
    loop.kill("nobody")


def test_host_that_kills_itself_ends_with_that_callback():
    loop, seen = VirtualLoop(1), []

    def suicide() -> None:
        loop.call_soon(seen.append, "never")
        loop.kill("n1")
        loop.call_soon(seen.append, "never")
        seen.append("last words")
        raise ValueError("never reported")

    with loop.host("n1"):
        loop.call_soon(suicide)
        loop.call_soon(seen.append, "never")
    loop.run_until(loop.time() + 1)
    assert seen == ["last words"]


def test_hosts_are_inherited_by_all_that_is_scheduled():
    loop = VirtualLoop(1)
    seen: list[str] = []

    def note() -> None:
        seen.append(loop._running.name)

    async def task() -> None:
        note()
        await asyncio.sleep(1)
        note()
        loop.call_soon(lambda: loop.call_later(1, note))
        await asyncio.create_task(inner())

    async def inner() -> None:
        await asyncio.sleep(0)
        note()

    with loop.host("n1"):
        loop.create_task(task())
    loop.call_later(0.5, note)
    loop.run_until(loop.time() + 5)
    assert seen == ["n1", "", "n1", "n1", "n1"]


PROGRAM = """
import asyncio
from chaos.simulation.runtime.loop import VirtualLoop

class Chat(asyncio.Protocol):
    def connection_made(self, transport):
        self.transport = transport
        transport.write(b"0")
    def data_received(self, data):
        loop.call_later(0.01 * len(data), self.transport.write, bytes([len(data) % 251]) * 7)

loop = VirtualLoop(11)
names = {"n1", "n2", "n3"}

async def node(n):
    await loop.create_server(Chat, "127.0.0.1", 100 + n)
    await asyncio.sleep(0.1)
    for other in range(3):
        if other != n:
            await loop.create_connection(Chat, "127.0.0.1", 100 + other)

for n, name in enumerate(sorted(names)):
    with loop.host(name):
        loop.create_task(node(n))
loop.run_until(loop.time() + 0.5)
loop.pause("n1"); loop.net.cut("n2", "n3")
loop.run_until(loop.time() + 0.5)
loop.resume("n1"); loop.net.heal_all()
loop.run_until(loop.time() + 1)
loop.kill("n2")
loop.run_until(loop.time() + 0.5)
print(loop.steps, loop.net.trace)
"""


def test_run_is_the_same_under_every_hash_seed():
    outputs = set()
    for seed in ("0", "1", "77"):
        environment = {**os.environ, "PYTHONHASHSEED": seed}
        result = subprocess.run(
            [sys.executable, "-c", PROGRAM],
            env=environment,
            capture_output=True,
            text=True,
            timeout=60,
            check=True,
        )
        outputs.add(result.stdout)
    (output,) = outputs
    steps, trace = map(int, output.split())
    assert steps > 1000
    assert trace != 0


def test_it_is_fast_enough_for_long_runs():
    """An idle machine runs over 100,000 callbacks per second; require a quarter of that."""
    loop, left = VirtualLoop(1), [50_000]

    def turn(*_: Any) -> None:
        left[0] -= 1
        if left[0] > 0:
            (loop.call_soon if left[0] % 2 else lambda f: loop.call_later(0.001, f))(turn)

    loop.call_soon(turn)
    began = time.process_time()
    loop.run_until(loop.time() + 1000)
    assert left == [0]
    assert 50_000 / (time.process_time() - began) > 25_000
