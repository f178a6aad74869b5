"""Workers that divide shards among themselves, so that no shard has two workers.

Call `work` in any number of processes. When a worker joins or leaves, a shard moves only after its
previous worker has closed it. If that worker dies, the shard moves after TTL seconds.

    raftcoord local up --detach
    python sharded_worker.py
"""

import fcntl
import multiprocessing
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Container
from contextlib import suppress
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Protocol

from raftcoord.client import Client, NotOwner, Unavailable

RING = "examples/workers"
SHARDS = [f"shard-{number}" for number in range(12)]
PAUSE = 0.05  # seconds between two rounds over the shards
TTL = 3  # seconds until a silent worker loses its shards; use 15 or more in production


class Shard(Protocol):
    """An open shard, such as the consumer of one partition."""

    def process_batch(self) -> None:
        """Do a short piece of work. A handoff waits for it."""

    def close(self) -> None:
        """Flush and close, in another thread. The next worker waits until this has returned."""


def work(client: Client, name: str, open_shard: Callable[[str, int], Shard]) -> None:
    """Process this worker's shards until SIGTERM, or until another worker joins under its name.

    `open_shard` gets the shard's name and a fencing token. A worker that stalls for longer than
    TTL loses its shards without noticing, so the storage must reject a token below its highest.
    Present the token before the first read, and again with each write.
    An exception from a shard, such as that rejection, closes all shards and ends the call.
    """
    opened: dict[str, Shard] = {}

    def close_revoked(ranges: Container[str]) -> None:
        for shard in SHARDS:
            if shard in ranges and shard in opened:
                opened[shard].close()
                del opened[shard]

    ring = client.ring(RING)
    ring.configure(handoff=True)
    with ring.join(name, ttl=TTL, on_revoked=close_revoked) as member:
        while not member.lost.wait(PAUSE):
            for shard in SHARDS:
                with suppress(NotOwner), member.serving(shard) as mine:
                    if shard not in opened:
                        assert mine.token is not None  # the ring has handoff
                        opened[shard] = open_shard(shard, mine.token)
                    opened[shard].process_batch()


# The demonstration: three processes join, one leaves, and one dies.


class FileShard:
    """A file with a line for each batch. Opening it fails while another process has it open."""

    def __init__(self, path: Path, worker: str, token: int) -> None:
        self.file = path.open("a", buffering=1)
        fcntl.flock(self.file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        self.line = f"{token} {worker}\n"

    def process_batch(self) -> None:
        self.file.write(self.line)

    def close(self) -> None:
        self.file.close()


def worker(name: str, folder: Path) -> None:
    with Client() as client:
        work(client, name, lambda shard, token: FileShard(folder / shard, name, token))


def demonstrate(client: Client, folder: Path) -> None:
    ring = client.ring(RING)
    ring.configure(handoff=True)
    running: dict[str, BaseProcess] = {}
    for shard in SHARDS:
        (folder / shard).write_text("0 none\n")

    def report(event: str) -> None:
        """Wait until each shard's latest batch is by its owner, and print the shares."""
        deadline = time.monotonic() + 30
        while time.monotonic() < deadline:
            assert all(process.is_alive() for process in running.values())
            latest = {shard: (folder / shard).read_text().split()[-1] for shard in SHARDS}
            if ring.members().keys() == running.keys() and latest == ring.get_many(SHARDS):
                print(
                    f"{event}: shards per worker {dict(sorted(Counter(latest.values()).items()))}"
                )
                return
            time.sleep(PAUSE)
        raise TimeoutError(f"the shards have not moved 30 seconds after {event}")

    for name in "ABC":
        spawn = multiprocessing.get_context("spawn")
        running[name] = spawn.Process(target=worker, args=(name, folder), daemon=True)
        running[name].start()
        report(f"{name} joins")
    running.pop("A").terminate()
    report("A leaves")
    running.pop("B").kill()
    report("B is killed")
    running["C"].terminate()
    running["C"].join()

    for shard in SHARDS:
        tokens = [int(token) for token in (folder / shard).read_text().split()[::2]]
        assert tokens == sorted(tokens)
    print("no shard was open in two workers, and no token went back")


if __name__ == "__main__":
    try:
        with Client(retry_timeout=5) as client, tempfile.TemporaryDirectory() as folder:
            demonstrate(client, Path(folder))
    except Unavailable:
        sys.exit("No cluster responds. Start one with `raftcoord local up`.")
