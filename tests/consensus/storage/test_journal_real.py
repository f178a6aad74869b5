"""The journal on real files, with real threads and a real SIGKILL."""

import asyncio
import errno
import os
import socket
import subprocess
import sys
from pathlib import Path
from random import Random

import pytest

from raftcoord.consensus.environment import FAILED, RealEnvironment
from raftcoord.consensus.storage.journal import Journal
from raftcoord.consensus.storage.segments import is_blank
from raftcoord.consensus.storage.snapshots import SnapshotMeta, Snapshots
from raftcoord.errors import DataDamaged
from tests.platforms import require_linux

BASE = [(b"\x01", 0, 0)]
OURS = {"cluster": "c", "node": "n", "segment_bytes": 64 << 10}


def create(path: Path) -> Journal:
    return Journal.create(RealEnvironment(), str(path), incarnation=1, base=BASE, commit=0, **OURS)


def open_(path: Path) -> Journal:
    return Journal.open(RealEnvironment(), str(path), **OURS)


def test_written_and_read_again(tmp_path: Path) -> None:
    journal = create(tmp_path / "deep" / "journal")
    for index in range(1, 200):
        journal.add(bytes([index]) * 100, index, 3)
    journal.setCurrentTerm(3, "n2")
    journal.setRaftCommitIndex(150)
    journal.next_job()()
    journal.job_done(None)
    entries = journal[:]
    journal._destroy()
    again = open_(tmp_path / "deep" / "journal")
    assert again[:] == entries
    assert (again.getCurrentTerm(), again.getVotedForNodeId()) == (3, "n2")
    assert again.getRaftCommitIndex() == 150
    assert again.boot == 2
    again._destroy()


def test_a_forked_child_reports_its_errno() -> None:
    require_linux("/dev/full")

    def full() -> None:
        Path("/dev/full").write_bytes(b"x")

    def bug() -> None:
        raise RuntimeError

    async def statuses() -> list[int]:
        environment, found = RealEnvironment(), []
        for job in (full, bug, lambda: None):
            ended = asyncio.get_running_loop().create_future()
            environment.fork(job, ended.set_result)
            found.append(await asyncio.wait_for(ended, 20))
        return found

    assert asyncio.run(statuses()) == [errno.ENOSPC, FAILED, 0]


def test_a_forked_child_yields_the_processor_to_its_parent() -> None:
    def report() -> None:
        raise OSError(100 + os.nice(0), "the exit status carries the nice value")

    async def status() -> int:
        ended = asyncio.get_running_loop().create_future()
        RealEnvironment().fork(report, ended.set_result)
        return await asyncio.wait_for(ended, 20)

    assert asyncio.run(status()) == 100 + min(os.nice(0) + 10, 19)


def test_a_forked_child_holds_nothing_of_its_parents(tmp_path: Path) -> None:
    def listed() -> None:
        open_ = [f"/dev/fd/{one}" for one in os.listdir("/dev/fd") if int(one) > 2]
        found = [os.readlink(one) for one in open_ if os.path.islink(one)]  # skip listdir's own
        (tmp_path / "found").write_text("\n".join(found), encoding="utf-8")

    async def life() -> int:
        ended = asyncio.get_running_loop().create_future()
        RealEnvironment().fork(listed, ended.set_result)
        return await asyncio.wait_for(ended, 60)

    with socket.create_server(("127.0.0.1", 0)), (tmp_path / "open").open("w"):
        assert asyncio.run(life()) == 0
    (exit_pipe,) = (tmp_path / "found").read_text(encoding="utf-8").splitlines()
    assert exit_pipe.startswith("pipe:")


@pytest.mark.parametrize("missing", [(), ("posix_fallocate", "fdatasync")])
def test_allocate_and_sync_have_fallbacks(
    missing: tuple[str, ...], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for call in missing:
        monkeypatch.delattr(os, call, raising=False)
    synced: list[int] = []
    if missing:
        monkeypatch.setattr(os, "fsync", synced.append)
    file = RealEnvironment().disk.open(str(tmp_path / "file"), create=True)
    file.write(b"begun")
    file.allocate(3 << 20)
    file.allocate(10)
    file.sync()
    assert len(synced) == bool(missing)
    assert file.size() == 3 << 20
    assert file.read(0, 7) == b"begun\0\0"
    assert os.stat(tmp_path / "file").st_blocks * 512 >= 3 << 20
    file.close()


def test_many_files_by_the_lanes_of_a_loop(tmp_path: Path) -> None:
    async def write() -> list[tuple[bytes, int, int]]:
        environment = RealEnvironment()
        path = str(tmp_path / "journal")
        journal = Journal.create(environment, path, incarnation=1, base=BASE, commit=0, **OURS)
        ready = asyncio.Event()
        journal.wake = ready.set
        for index in range(1, 3000):
            journal.add(index.to_bytes(2) * 200, index, 1)
        while journal.dirty:
            if (job := journal.next_job()) is None:
                await asyncio.wait_for(ready.wait(), 60)
                ready.clear()
                continue
            ended = asyncio.get_running_loop().create_future()
            environment.run(job, lambda _, error, ended=ended: ended.set_result(error))
            journal.job_done(await ended)
        assert journal.synced_index == 2999
        entries = journal[:]
        journal._destroy()
        return entries

    entries = asyncio.run(write())
    assert len(list((tmp_path / "journal").iterdir())) > 15
    journal = open_(tmp_path / "journal")
    assert journal[:] == entries
    journal._destroy()


def test_a_flipped_bit_in_a_real_file(tmp_path: Path) -> None:
    create(tmp_path)._destroy()
    path = tmp_path / "journal-00000001.log"
    data = bytearray(path.read_bytes())
    data[120] ^= 4
    path.write_bytes(data)
    with pytest.raises(DataDamaged) as error:
        open_(tmp_path)
    assert error.value.fields["file"] == str(path)
    assert error.value.fields["offset"] <= 120


def test_a_snapshot_on_a_real_disk(tmp_path: Path) -> None:
    snapshots = Snapshots(RealEnvironment(), str(tmp_path / "a" / "snapshots"), cluster="c")
    meta = SnapshotMeta("c", 5, 2, b"members", 77)
    marker = snapshots.write(meta, iter([b"x" * 65536] * 40))
    assert snapshots.describe(marker.name) == marker
    found, chunks = snapshots.load(marker)
    assert (found, list(chunks)) == (meta, [b"x" * 65536] * 40)
    assert (tmp_path / "a" / "snapshots" / marker.name).stat().st_size == marker.size


@pytest.mark.slow
def test_killed_while_it_writes(tmp_path: Path) -> None:
    """Send SIGKILL at random moments, repeatedly on the same files."""
    rng = Random(9)
    floor = 0
    for life in range(6):
        command = [
            sys.executable,
            "-m",
            "tests.consensus.harness.journal_child",
            str(tmp_path),
            str(life),
        ]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as child:
            for _ in range(rng.randint(1, 120)):
                assert child.stdout is not None
                said = child.stdout.readline()
                assert said, "the child ended by itself"
            child.kill()
            rest = child.stdout.read()
        lines = (said + rest).splitlines(keepends=True)
        last = [line for line in lines if line.endswith("\n")][-1]
        index, term, snapshot = map(int, last.split())
        journal = open_(tmp_path)
        assert not journal.abstains
        assert journal[-1][1] >= index > floor
        assert journal.getCurrentTerm() >= term
        assert (0 if journal.snapshot is None else journal.snapshot.index) >= snapshot
        numbers = [at for _, at, _ in journal[:]]
        assert numbers == list(range(numbers[0], numbers[-1] + 1))
        for entry, at, _ in journal[1:]:
            assert entry[:8] == at.to_bytes(8)
        floor = index
        journal._destroy()


@pytest.mark.parametrize("position", [0, 65_535, 65_536, 199_999])
def test_a_single_byte_in_a_large_file_is_not_blank(position: int) -> None:
    data = (bytes(position) + b"x").ljust(200_000, b"\0")
    assert not is_blank(data, 0)
    assert not is_blank(data, position)
    assert is_blank(data, position + 1)
