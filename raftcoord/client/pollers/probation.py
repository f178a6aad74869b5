"""The search for a key whose round kills its worker, as by exhausting the memory.

A dead worker reports nothing, so the evidence must be written before the round. A write for each
round would cost more than many rounds do. A file would stay on the dead worker's machine. A random
order alone lets the other keys through, but the workers would die for ever, and no key be named.

So workers write nothing until one of them dies. The keys that they then take over are *on
probation* until they have had one round, failed or not: a worker first *announces* them in its
member, many at a time. If it dies too, each announced key gets a *strike*.

| strikes | announced together | next round |
|---|---|---|
| 0 | `MAX_ANNOUNCED` | at once, so a single kill costs only a few writes |
| 1 | the worker's concurrency | at once, and before those without a strike |
| `ALONE` | 1 | after one or two `ttl`, in which other keys pass their probation |
| from `KILLER` | 1 | after a growing delay; the key counts as failing |

Keys that have passed run as usual meanwhile. The fourth death in a row thus names a key.

All pollers of a process see the same deaths. The delays are random, or each of them would run a
suspect at the moment of the real killer's round, every time.

The owner of a suspect publishes its strikes. Every worker copies those of a member that leaves, and
those of all members before it takes partitions over. A stale copy costs one announced round.
"""

import logging
import math
from collections import deque
from collections.abc import Mapping
from time import time
from typing import Final

from raftcoord.client.pollers.rounds import PARTITIONS
from raftcoord.client.pollers.schedule import Hold, Key, Ownership, Schedule
from raftcoord.client.pollers.suspects import (
    MAX_ANNOUNCED,
    CrashRecord,
    Members,
    Suspicion,
    id_of,
    partition_in,
)
from raftcoord.client.runtime import jitter

ALONE: Final = 2
KILLER: Final = 3
FIRST_DELAY: Final = 20
LAST_DELAY: Final = 60
"""A killer's longest delay doubles between these multiples of the `ttl`, which is what each of its
deaths costs the worker's other keys."""
MAX_DELAY: Final = 3_600
"""Seconds."""
LINGER: Final = 60
"""Seconds for which a worker keeps the copy of a due suspect, so that its owner can take it."""
_log = logging.getLogger("raftcoord.pollers")


class Probation:
    """One worker's suspects and keys on probation. Used in the background thread.

    Args:
        member: the worker's id in the ring.
    """

    def __init__(self, schedule: Schedule, *, poller: str, member: str, ttl: float) -> None:
        self._schedule = schedule
        self._poller = poller
        self._member = member
        self._ttl = ttl
        self._members: Members = {}
        self._suspects: dict[int, Suspicion] = {}
        self._copied_at = 0.0
        self._doubted: set[int] = set()  # partitions that a dead worker may have had
        self._killers_due = 0.0
        self._waiting: deque[Hold] = deque()  # without a strike
        self._struck: dict[Hold, Suspicion] = {}  # waiting or announced
        self._announced: list[Hold] = []
        schedule.must_hold = self._must_hold

    # The other workers.

    def observe(self, members: Members) -> None:
        """Take note of the next version of the ring."""
        for name in self._members.keys() - members.keys() - {self._member}:
            record = CrashRecord.of(self._members[name])
            self._copy(record.suspects)
            if record.announced is not None:
                _log.info("worker %s of poller %s has ended without a stop", name, self._poller)
                self._note_death(record.announced, record.suspects)
        self._members = members

    def _note_death(self, announced: list[int], suspects: Mapping[int, Suspicion]) -> None:
        self._doubted.update(each for each in range(PARTITIONS) if not self._schedule.owns(each))
        share = jitter.uniform(0.5, 1.0)  # one for all keys, which then make one group of a record
        died = time()
        struck = {}
        for each in announced:
            strikes = suspects[each].strikes + 1 if each in suspects else 1
            due = math.floor(died + share * self._delay(strikes))
            struck[each] = Suspicion(strikes=strikes, due=due)
            if strikes >= KILLER:  # many would otherwise take turns, each within its own delay
                self._killers_due = died + share * self._delay(KILLER)
        self._copy(struck)

    def _delay(self, strikes: int) -> float:
        """Return the most seconds from a death to the next round of a key with these strikes."""
        if strikes < KILLER:
            return 2 * self._ttl if strikes == ALONE else 0
        factor = min(FIRST_DELAY << min(strikes - KILLER, 8), LAST_DELAY)
        return min(factor * self._ttl, MAX_DELAY)

    def _copy(self, suspects: Mapping[int, Suspicion]) -> None:
        self._copied_at = time()
        for each, (strikes, due) in suspects.items():
            copy = Suspicion(strikes=strikes, due=min(due, math.floor(time()) + MAX_DELAY))
            if not self._schedule.owns(partition_in(each)):  # the owner knows best
                self._suspects[each] = max(copy, self._suspects.get(each, copy))

    def assign(self, partitions: Mapping[int, Ownership]) -> None:
        """Give the schedule partitions, whose doubtful keys it then holds back."""
        for name, member in self._members.items():
            if name != self._member:
                self._copy(CrashRecord.of(member).suspects)
        self._schedule.assign(partitions)
        self._doubted.difference_update(partitions)

    def _must_hold(self, key: Key) -> bool:
        """See `Schedule.must_hold`. A listing's thread calls this too, so it only looks up."""
        if key.partition in self._doubted:
            return True
        return bool(self._suspects) and id_of(key) in self._suspects

    # This worker's keys.

    def advance(self) -> list[Hold]:
        """Announce further keys, and return them. Publish `record`, and then admit them."""
        self._collect()
        running = [hold for hold in self._announced if hold.is_open]
        admitted = self._choose(running)
        ended = [hold for hold in self._struck if not hold.is_open]
        # The end of a round without a strike is worth no write of its own, except among the last
        # few: one that hangs would keep the others announced.
        if admitted or ended or len(running) < max(self._schedule.concurrency, 2):
            self._announced = running + admitted
        for hold in ended:
            del self._struck[hold]
            if hold.state == "passed":
                self._suspects.pop(id_of(hold.key), None)
            else:
                self._copied_at = time()
        self._forget_copies()
        return admitted

    def _collect(self) -> None:
        for hold in self._schedule.take_holds():
            suspicion = self._suspects.get(id_of(hold.key))
            if suspicion is None:
                self._waiting.append(hold)
                continue
            self._struck[hold] = suspicion
            if suspicion.strikes >= KILLER:
                text = "key %s of poller %s failed: %s; its next round is due in %d s"
                seconds = max(self._due(suspicion) - time(), 0)
                _log.error(text, hold.key.text, self._poller, _charge(suspicion), seconds)

    def _choose(self, running: list[Hold]) -> list[Hold]:
        # An abandoned round stays announced, but may never end, so no key waits for it.
        abandoned = {turn.key for turn in self._schedule.abandoned()} if running else set()
        awaited = [hold for hold in running if hold.key not in abandoned]
        if any(map(self._is_alone, awaited)):
            return []
        room = MAX_ANNOUNCED - len(running)
        due = [
            hold
            for hold, suspicion in self._struck.items()
            if hold.state == "held" and self._due(suspicion) <= time()
        ]
        if together := [hold for hold in due if not self._is_alone(hold)]:
            return together[: max(min(self._schedule.concurrency - len(awaited), room), 0)]
        if due:
            return [] if awaited else [min(due, key=lambda hold: self._struck[hold].due)]
        # Announcing before the last ones have ended keeps the worker busy during the write.
        chosen: list[Hold] = []
        while room >= MAX_ANNOUNCED // 2 and self._waiting and len(chosen) < room:
            if (hold := self._waiting.popleft()).is_open:
                chosen.append(hold)
        return chosen

    def _is_alone(self, hold: Hold) -> bool:
        return hold in self._struck and self._struck[hold].strikes >= ALONE

    def _due(self, suspicion: Suspicion) -> float:
        return max(suspicion.due, self._killers_due if suspicion.strikes >= KILLER else 0)

    def _forget_copies(self) -> None:
        before = time() - LINGER
        # A worker without partitions may be the only heir, and still be listing its keys.
        if self._suspects and self._copied_at < before and self._schedule.owns_any():
            own = {id_of(hold.key) for hold in self._struck}
            self._suspects = {
                each: suspicion
                for each, suspicion in self._suspects.items()
                if each in own or suspicion.due >= before
            }

    # Reads.

    @property
    def is_busy(self) -> bool:
        """Whether the end of a round may let `advance` announce further keys."""
        return bool(self._announced and (self._waiting or self._struck))

    def record(self) -> CrashRecord:
        """Return what the worker must publish."""
        return CrashRecord([id_of(hold.key) for hold in self._announced], self._suspects)

    def killers(self) -> dict[str, str]:
        """Return the worker's keys that kill workers, each with a description of its failure."""
        return {
            hold.key.text: _charge(suspicion)
            for hold, suspicion in self._struck.items()
            if suspicion.strikes >= KILLER
        }


def _charge(suspicion: Suspicion) -> str:
    return f"{suspicion.strikes} workers in a row have died during its round"
