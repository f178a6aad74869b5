"""A node reports a lasting shortage of processor time, whatever its share of a core."""

from dataclasses import replace

import pytest

from raftcoord.server.operations.health.processor import (
    INTERVAL,
    SAMPLES,
    ProcessorMonitor,
    Usage,
    read_usage,
)
from raftcoord.server.operations.telemetry.metrics import render
from tests.server.harness import in_loop, served

IDLE = Usage(elapsed=INTERVAL, running=0.01 * INTERVAL, waiting=0)
LOADED = Usage(elapsed=INTERVAL, running=0.66 * INTERVAL, waiting=0.1 * INTERVAL)
SATURATED = Usage(elapsed=INTERVAL, running=0.98 * INTERVAL, waiting=0)
SHARING = Usage(elapsed=INTERVAL, running=0.5 * INTERVAL, waiting=0.5 * INTERVAL)
THROTTLED = Usage(elapsed=0.3, running=0.045, waiting=0)
PAUSED = Usage(elapsed=60, running=0, waiting=0)


def after(*intervals):
    usages = [Usage(0, 0, 0)]
    for interval in intervals:
        usages.append(Usage(*map(sum, zip(usages[-1], interval, strict=True))))
    monitor = ProcessorMonitor("n1", iter(usages).__next__)
    for _ in usages:
        monitor.sample()
    return monitor


@pytest.mark.parametrize(("interval", "percent"), [(SATURATED, 98), (SHARING, 50), (THROTTLED, 15)])
def test_lasting_shortage_is_a_warning_and_one_line_in_the_log(interval, percent, caplog):
    (warning,) = after(*[interval] * (2 * SAMPLES)).warnings()
    assert (warning.code, warning.figures) == ("processor-short", {"percent": percent})
    assert caplog.messages == [warning.text]


def test_load_a_burst_and_a_pause_are_no_shortage(caplog):
    after(*[LOADED] * SAMPLES, PAUSED, *[SATURATED] * 8, *[IDLE] * SAMPLES)
    assert caplog.messages == []


def test_warning_ends_with_the_shortage():
    assert after(*[SATURATED] * SAMPLES, *[IDLE] * SAMPLES).warnings() == []


def test_usage_grows_with_work():
    before = read_usage()
    sum(range(1_000_000))
    later = read_usage()
    assert 0 < later.running - before.running <= later.elapsed - before.elapsed + 0.02
    assert later.waiting >= before.waiting


@pytest.mark.parametrize(("interval", "expected"), [(IDLE, 0), (SATURATED, 1)])
@in_loop
async def test_gauge_shows_the_shortage(interval, expected):
    async with served() as server:
        context = replace(server.context, extra_warnings=after(*[interval] * SAMPLES).warnings)
        assert f"raftcoord_processor_short {expected}" in str(await render(context))
