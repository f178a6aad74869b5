"""One-off I/O errors: the process exits or stops using the file."""

from __future__ import annotations

import errno
from collections.abc import Callable

import pytest

from chaos.simulation.runtime.disk import SimDisk
from tests.chaos.faults.harness import FaultHarness


def test_write_fails_half_done_and_once() -> None:
    disk = SimDisk()
    file = disk.open("file", create=True)
    disk.fail_next = "write"
    with pytest.raises(OSError, match="Input/output error") as failed:
        file.write(b"abcdef")
    assert failed.value.errno == errno.EIO
    assert disk.content("file") == b"abc"
    file.write(b"abcdef")
    assert disk.content("file") == b"abcdef"


@pytest.mark.parametrize("operation", ["create", "rename", "remove", "sync_dir"])
def test_failed_directory_change_has_no_effect(operation: str) -> None:
    disk = SimDisk()
    disk.open("file", create=True).close()
    disk.fail_next = operation
    changes: dict[str, Callable[[], object]] = {
        "create": lambda: disk.open("other", create=True),
        "rename": lambda: disk.rename("file", "other"),
        "remove": lambda: disk.remove("file"),
        "sync_dir": lambda: disk.sync_dir("."),
    }
    change = changes[operation]
    with pytest.raises(OSError, match="Input/output error"):
        change()
    assert disk.list(".") == ["file"]
    change()
    assert disk.fail_next is None


@pytest.mark.parametrize("fault", ["failed_write", "failed_folder"])
@pytest.mark.slow
def test_process_exits_on_io_error_and_restarts(fault: str) -> None:
    stopped = set()
    sim = FaultHarness(load=60.0)
    for seed in range(6):
        name = sim.inject(fault, seed).split(",")[0]
        before = len(sim.seen.why)
        sim.run(4.5)
        why = sim.seen.why[before:]
        assert all("Input/output error" in text for text in why)
        stopped |= set(why)
        assert name in sim.world.alive()
        assert sim.world.hosts[name].disk.fail_next is None
    assert stopped
    sim.settle()


def test_leaders_disk_is_full_and_another_leads() -> None:
    sim = FaultHarness(load=80.0)
    leader = sim.inject("full_disk_of_leader").split()[0]
    assert leader == sim.world.leader()
    sim.run(4.0)
    assert sim.world.leader() != leader
    sim.settle()
    assert sim.world.members[leader].disk.capacity is None
