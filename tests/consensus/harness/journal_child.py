"""Child process that writes to a journal until it is killed.

After each sync it prints one line: synced index, term, snapshot index.
"""

import asyncio
import itertools
import sys
from random import Random

from raftcoord.consensus.environment import RealEnvironment
from raftcoord.consensus.storage.journal import Journal
from raftcoord.consensus.storage.records import SnapshotMarker


async def main(path: str, seed: int) -> None:
    environment, rng = RealEnvironment(), Random(seed)
    sizes = {"cluster": "c", "node": "n", "segment_bytes": 64 << 10}
    if Journal.exists(environment, path):
        journal = Journal.open(environment, path, **sizes)
    else:
        base = [(b"\x01", 0, 0)]
        journal = Journal.create(environment, path, incarnation=1, base=base, commit=0, **sizes)
    loop = asyncio.get_running_loop()
    for turn in itertools.count():
        for _ in range(rng.randint(1, 20)):
            index = journal[-1][1] + 1
            journal.add(index.to_bytes(8) * rng.choice([1, 10, 300]), index, 1)
        if turn % 7 == 3:
            journal.setCurrentTerm(journal.getCurrentTerm() + 1, "n")
        if turn % 5 == 4:
            journal.setRaftCommitIndex(journal.synced_index)
        if turn % 40 == 39:
            commit = journal.getRaftCommitIndex()
            journal.mark_snapshot(SnapshotMarker(commit, 1, "s", 1, 1))
        while (job := journal.next_job()) is None:
            await asyncio.sleep(0.001)
        ended = loop.create_future()
        term, marker = journal.getCurrentTerm(), journal.snapshot
        environment.run(job, lambda _, error, ended=ended: ended.set_result(error))
        journal.job_done(await ended)
        snapshot = 0 if marker is None else marker.index
        if turn % 40 == 39 and not journal.dirty:
            journal.forget(max(journal[0][1], snapshot - 50))
        sys.stdout.write(f"{journal.synced_index} {term} {snapshot}\n")
        sys.stdout.flush()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], int(sys.argv[2])))
