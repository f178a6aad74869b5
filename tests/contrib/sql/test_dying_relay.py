"""A relay that dies at each point within a batch of runs."""

import json
import tomllib
from contextlib import suppress
from itertools import count
from pathlib import Path

import pytest

from chaos.mutation import catalogue
from chaos.mutation.patching import patched
from raftcoord.contrib.postgres.records import PostgresRecords
from raftcoord.contrib.sql import delivery, run_groups
from raftcoord.contrib.sql.operations.portable_records import PortableRecords
from tests.contrib.sql.backlogs import backlog, limit_windows
from tests.contrib.sql.databases import on

__all__ = ["backlog"]
GROUP, ROWS = 3, 8
"""The first row and the last go alone, and two groups between them."""
WRITES = "claim", "mark_begun", "mark_first_attempts", "unmark_begun", "settle"
MUTATIONS = tomllib.loads(
    (Path(catalogue.__file__).parent / "by_tests" / "contrib.sql.toml").read_text()
)


class Died(Exception):
    """The end of the relay's process."""


class Death:
    """A countdown of the points before and after each commit and each request of a relay.

    Once it has run out, the relay has no further effect, not even in a `finally` block.
    """

    def __init__(self, patch, point):
        self._points_left = point
        patch.setattr(run_groups, "begin_run", self._mortal_request(run_groups.begin_run))
        for kind in PostgresRecords, PortableRecords:
            for name in WRITES:
                patch.setattr(kind, name, self._mortal_commit(getattr(kind, name)))

    @property
    def has_happened(self):
        return self._points_left < 0

    def _pass_point(self):
        self._points_left -= 1
        if self.has_happened:
            raise Died

    def _mortal_commit(self, commit):
        def call(*arguments):
            self._pass_point()
            result = commit(*arguments)
            self._pass_point()
            return result

        return call

    def _mortal_request(self, request):
        async def call(*arguments):
            self._pass_point()
            result = await request(*arguments)
            self._pass_point()
            return result

        return call


def resolve_doubts(backlog):
    """Do what the documentation asks of the operator, for each row that is left."""
    for key, arguments in backlog.rows(f"{backlog.key}, arguments"):
        request = arguments if isinstance(arguments, dict) else json.loads(arguments)
        row = f"where {backlog.key} = '{key.decode() if isinstance(key, bytes) else key}'"
        if request["meta"]["n"] in backlog.seen:
            backlog.database.do(f"delete from {backlog.table} {row}")
        else:
            backlog.update(f"began = null {row}")


def die_at_each_point(cluster, backlog, *, pause):
    """Check the relay that comes `pause` seconds after each death. Return the most in doubt."""
    most_in_doubt = 0
    for point in count():
        backlog.seen.clear()
        backlog.add_runs(range(ROWS))
        with pytest.MonkeyPatch.context() as patch, suppress(Died):
            patch.setattr(delivery, "GROUP", GROUP)
            death = Death(patch, point)
            backlog.outcomes()
        backlog.work()
        cluster.advance(pause)
        backlog.age_first_attempts(pause)
        outcomes = backlog.outcomes()
        assert "duplicate" not in outcomes
        assert outcomes.count("rejected") <= GROUP, "more than a group is in doubt"
        most_in_doubt = max(most_in_doubt, outcomes.count("rejected"))
        backlog.work()
        resolve_doubts(backlog)
        backlog.outcomes()
        backlog.work()
        assert len(backlog.seen) == len(set(backlog.seen)), "a run has begun twice"
        assert len(backlog.seen) == ROWS, "a row was lost"
        assert backlog.rows() == []
        if not death.has_happened:
            assert point > 2 * ROWS
            break
    return most_in_doubt


@on("sqlite", "postgres")
def test_a_prompt_relay_begins_each_run_once(raftcoord_cluster, backlog):
    assert die_at_each_point(raftcoord_cluster, backlog, pause=0) == 0


def test_a_relay_after_the_retention_rejects_at_most_one_group(raftcoord_cluster, backlog):
    assert die_at_each_point(raftcoord_cluster, backlog, pause=7_200) == GROUP


@on("sqlite", "postgres")
def test_a_death_at_a_full_window_loses_and_cancels_no_run(raftcoord_cluster, backlog, monkeypatch):
    limit_windows(monkeypatch, 2)
    for point in count():
        backlog.seen.clear()
        backlog.add_runs(range(5))
        with pytest.MonkeyPatch.context() as patch, suppress(Died):
            patch.setattr(delivery, "GROUP", GROUP)
            death = Death(patch, point)
            backlog.recover()
            backlog.recover()  # it probes the window
        backlog.outcomes()
        assert backlog.marked() == 0, "a row in doubt is held back"
        raftcoord_cluster.advance(7_200)
        for _ in range(3):
            backlog.work()
            backlog.recover()
        assert (sorted(backlog.seen), backlog.rows()) == (list(range(5)), [])
        if not death.has_happened:
            assert point > 20
            break


@on("sqlite")
@pytest.mark.parametrize("name", MUTATIONS)
def test_mutation_is_caught(raftcoord_cluster, backlog, name):
    mutation = MUTATIONS[name]
    with patched(mutation["patch"]), pytest.raises(AssertionError, match=mutation["caught"]):
        die_at_each_point(raftcoord_cluster, backlog, pause=7_200)
