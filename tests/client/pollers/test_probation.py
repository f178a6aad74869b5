"""The search for a key that kills its worker, with one worker after another in virtual time."""

import math
from collections import Counter
from itertools import count, pairwise
from types import SimpleNamespace

import pytest

from raftcoord.client.pollers import member, probation, schedule
from raftcoord.client.pollers.probation import LINGER, Probation
from raftcoord.client.pollers.rounds import PARTITIONS
from raftcoord.client.pollers.schedule import Ownership, Schedule
from raftcoord.client.pollers.suspects import MAX_ANNOUNCED, CrashRecord, Suspicion
from raftcoord.commands.bounds import meta_problem

TTL = 15
ALL = range(PARTITIONS)


class Site:
    """A poller whose only worker is replaced when it dies. Each round takes one step of time.

    Attributes:
        killing, hanging: keys whose rounds do that.
        deaths: their times.
        writes: the number of changes of a worker's record.
    """

    def __init__(self, clock, keys, *, step=1.0, pause=10):
        self.clock, self.keys, self.step, self.pause = clock, keys, step, pause
        self.killing, self.hanging = set(), set()
        self.rounds, self.deaths, self.writes = Counter(), [], 0
        self._names = map(str, count())
        self.start({})

    def start(self, *versions, partitions=ALL):
        """Start a worker that has seen these versions of the ring."""
        self.name = next(self._names)
        self.schedule = Schedule(pause=self.pause, timeout=60, concurrency=8)
        self.probation = Probation(self.schedule, poller="tenants", member=self.name, ttl=TTL)
        self.schedule.set_keys({str(key): key for key in self.keys})
        for members in versions:
            self.probation.observe(members)
        self.record = self.probation.record().encoded()
        self.probation.assign(dict.fromkeys(partitions, Ownership(1, lambda: TTL)))

    def listed(self, **changes):
        return {self.name: {"meta": {"crashes": self.record | changes}}}

    def killers(self):
        return self.probation.killers()

    def kill(self):
        self.deaths.append(self.clock.time)
        self.clock.time += TTL
        self.start(self.listed(), {})

    def deploy(self):
        self.start(self.listed(announced=None), {})

    def run(self, seconds, until=lambda: False):
        end = self.clock.time + seconds
        while self.clock.time < end and not until():
            announced = self.probation.advance()
            record = self.probation.record().encoded()
            self.writes += record != self.record
            self.record = record
            self.schedule.admit(announced)
            turns = list(iter(self.schedule.take, None))
            self.clock.time += self.step
            if any(turn.key.value in self.killing for turn in turns):
                self.kill()
                continue
            for turn in turns:
                if turn.key.value not in self.hanging:
                    self.rounds[turn.key.value] += 1
                    self.schedule.end(turn, has_failed=False)


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(time=1e9)
    monkeypatch.setattr(schedule, "now", lambda: clock.time)
    monkeypatch.setattr(probation, "time", lambda: clock.time)
    return clock


@pytest.mark.parametrize("keys", [1, 40, 5_000])
def test_fourth_death_names_the_killer_and_all_other_keys_are_polled(clock, keys, caplog):
    site = Site(clock, range(keys), step=0.04)
    site.killing.add(0)
    site.run(1_000, until=site.killers)
    assert list(site.probation.killers()) == ["0"]
    assert len(site.deaths) == 4
    assert "key 0 of poller tenants failed: 3 workers in a row" in caplog.text
    site.rounds.clear()
    site.run(9 * TTL, until=lambda: len(site.rounds) == keys - 1)
    assert (len(site.deaths), len(site.rounds)) == (4, keys - 1)


def test_killer_backs_off_across_deployments_and_recovers_by_itself(clock):
    site = Site(clock, range(40))
    site.killing.add(7)
    for _ in range(40):
        site.run(100)
        site.deploy()
    gaps = [round((later - death) / TTL) - 1 for death, later in pairwise(site.deaths[3:])]
    assert 10 <= gaps[0] <= 20 <= gaps[1] <= 40
    assert len(gaps) > 3
    assert all(30 <= gap <= 60 for gap in gaps[2:])
    site.killing.clear()
    site.run(61 * TTL)
    assert site.rounds[7]
    assert site.record == {"announced": [], "suspects": []}


def test_pollers_of_one_process_do_not_run_their_suspects_in_step(clock):
    dead = {"dead": {"meta": {"crashes": {"announced": [7], "suspects": [[2, 0, [7]]]}}}}
    site, times = Site(clock, []), set()
    for _ in range(10):
        site.start(dead, {})
        times.add(site.probation.record().suspects[7].due)
    assert len(times) > 1


def test_many_killers_are_all_named_and_leave_the_worker_most_of_its_time(clock):
    site = Site(clock, range(100))
    site.killing.update(range(20))
    site.run(20_000, until=lambda: len(site.probation.killers()) == 20)
    assert set(site.probation.killers()) == set(map(str, range(20)))
    before = len(site.deaths)
    site.run(110 * TTL)
    assert len(site.deaths) - before <= 10


def test_deployment_writes_nothing_and_a_kill_little_and_neither_delays_a_key(clock):
    site = Site(clock, range(2_000), pause=1_000)
    for restart, most_writes in (site.deploy, 0), (site.kill, 2_000 / (MAX_ANNOUNCED / 2) + 1):
        site.run(5)
        restart()
        site.rounds.clear()
        site.run(2_000 / 8)
        assert len(site.rounds) == 2_000
        assert site.writes <= most_writes
    site.run(1)
    site.writes = 0
    site.run(2_000)
    assert site.writes == 0


def test_repeated_kills_from_outside_blame_no_key(clock, caplog):
    site = Site(clock, range(1_000), pause=1_000)
    for _ in range(10):
        site.run(50)
        site.kill()
    site.rounds.clear()
    site.run(1_000 / 8 + 1)
    assert len(site.rounds) == 1_000
    assert "failed" not in caplog.text


def test_suspect_that_hangs_holds_the_others_up_only_until_its_timeout(clock):
    site = Site(clock, range(8))
    site.killing.add(0)
    site.run(100, until=lambda: len(site.deaths) == 3)
    site.killing, site.hanging = set(), set(range(4))
    site.run(2 * TTL + 4 * 62 + 4)
    assert set(site.rounds) == set(range(4, 8))


def test_unrelated_deaths_do_not_postpone_a_key_that_was_blamed(clock):
    site = Site(clock, range(40))
    site.killing.add(7)
    site.run(1_000, until=site.killers)
    site.killing.clear()
    for _ in range(5):
        site.run(5 * TTL)
        site.kill()
    assert site.rounds[7]


def test_round_that_hangs_leaves_no_passed_key_announced(clock):
    site = Site(clock, range(200))
    site.hanging.add(7)
    site.kill()
    site.run(50)
    site.kill()
    assert len(site.probation.record().suspects) == 1


def test_killer_stays_known_when_it_moves_and_its_copies_are_forgotten(clock):
    site = Site(clock, ["killer"])
    site.killing.add("killer")
    site.run(1_000, until=site.killers)
    owner = site.listed()
    site.start(owner)
    site.run(1)
    assert list(site.probation.killers()) == ["killer"]
    site.keys = []
    site.start(owner)
    site.run(10 * TTL)
    assert site.record["suspects"]
    site.run(10 * TTL + LINGER + 2)
    assert not site.record["suspects"]


@pytest.mark.parametrize(
    "meta",
    [
        {"poller": {"keys": 3}},
        {"crashes": 7},
        {"crashes": {"announced": ["x"], "suspects": []}},
        {"crashes": {"announced": [], "suspects": [[1, 2]]}},
    ],
)
def test_departure_of_a_member_without_a_valid_record_is_no_death(clock, meta):
    site = Site(clock, range(40))
    site.start({"other": {"meta": meta}}, {})
    site.run(5)
    assert (len(site.rounds), site.writes) == (40, 0)


@pytest.mark.parametrize("group", [1, 3, math.inf])
def test_largest_record_fits_beside_the_largest_status_and_keeps_the_gravest(group):
    ids = range(2**32 - 1_000, 2**32)
    suspects = {each: Suspicion(200, 2**31 + int(each // group % 1_000)) for each in ids}
    suspects[ids[500]] = Suspicion(201, 0)
    crashes = CrashRecord(list(ids[:MAX_ANNOUNCED]), suspects).encoded()
    status = dict.fromkeys(("keys", "failing", "overdue"), 10**9)
    status |= {"listing_fails": True, "error": "😀" * member.MAX_ERROR}
    status["failing_keys"] = member.MAX_FAILING_KEYS * ["k" * member.MAX_KEY]
    assert meta_problem({"poller": status, "crashes": crashes}) is None
    assert ids[500] in CrashRecord.of({"meta": {"crashes": crashes}}).suspects
