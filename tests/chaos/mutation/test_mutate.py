"""Patching, the search for catching seeds, and the `mutate` command."""

import argparse
from pathlib import Path

import pytest

from chaos.mutation import command
from chaos.mutation.catalogue import MUTATIONS
from chaos.mutation.mutation import Mutation
from chaos.mutation.patching import CannotPatch, Edit, Value, patched
from chaos.mutation.search import Attempt, Finding, Search, play, verdict
from chaos.simulation.faults import FAULTS
from chaos.simulation.outcome import Failure
from chaos.simulation.runner.pool import Lost
from chaos.workloads import Workload, workload
from raftcoord.consensus.messages import VoteRequest
from raftcoord.consensus.raft import core
from raftcoord.consensus.raft import elections as raft_elections
from raftcoord.consensus.rules import elections
from raftcoord.consensus.rules.elections import grants_vote
from raftcoord.machine import sessions
from tests.chaos.simulation import fake_simulation as fake
from tests.consensus.harness.lockstep import World


def vote(mine: int, theirs: int) -> bool:
    """Return whether a member with last index `mine` votes for one with last index `theirs`."""
    mine_end, their_end = elections.LogEnd(1, mine), elections.LogEnd(1, theirs)
    return grants_vote(
        request_term=2, term=2, voted_for=None, candidate="n2", mine=mine_end, theirs=their_end
    )


def test_patch_affects_existing_references_and_is_undone() -> None:
    edit = Edit("consensus.rules.elections:grants_vote", " and theirs >= mine", "")
    assert not vote(5, 3)
    with patched([edit]):
        assert vote(5, 3)  # although this module imported the function by name
    assert not vote(5, 3)
    with pytest.raises(ZeroDivisionError), patched([edit]):
        raise ZeroDivisionError
    assert not vote(5, 3)


def test_patch_affects_handler_tables() -> None:
    handler = World()["A"]._handlers[VoteRequest]
    where = "consensus.raft.elections:Elections.on_vote_request"
    before = handler.__code__
    with patched(
        [
            Edit(
                where,
                "core.reset_election_timer()",
                "core.reset_election_timer(), core.reset_election_timer()",
            )
        ]
    ):
        assert handler.__code__ is not before
        assert handler.__code__ is raft_elections.Elections.on_vote_request.__code__
    assert handler.__code__ is before


def test_method_using_super_can_be_patched() -> None:
    where = "consensus.raft.core:Core.start_leading"
    before = core.Core.start_leading.__code__
    with patched([Edit(where, "super()._SyncObj__onBecomeLeader()", "super().__class__")]):
        assert core.Core.start_leading.__code__.co_freevars == ("__class__",)
    assert core.Core.start_leading.__code__ is before


def test_value_is_changed_and_put_back() -> None:
    with patched([Value("machine.sessions:END_FIRST", ("wait",))]):
        assert sessions.END_FIRST == ("wait",)
    assert sessions.END_FIRST == ("wait", "transaction")


@pytest.mark.parametrize(
    ("change", "why"),
    [
        (Edit("consensus.rules.elections:grants_vote", "not there", ""), "0 times instead of once"),
        (Edit("consensus.rules.elections:grants_vote", "term", ""), "times instead of once"),
        (
            Edit("consensus.rules.elections:missing", "a", "b"),
            "there is no consensus.rules.elections:missing",
        ),
        (
            Edit("consensus.raft.core:Core.nothing", "a", "b"),
            "there is no consensus.raft.core:Core.nothing",
        ),
        (
            Edit("consensus.raft.core:Missing.last", "a", "b"),
            "there is no consensus.raft.core:Missing.last",
        ),
        (Edit("consensus.raft.core:LEADER", "2", "3"), "is not a function"),
        (Edit("consensus.rules.elections:grants_vote", " and theirs >= mine", "("), "be compiled"),
        (Value("machine.sessions:STARTING", ()), "there is no machine.sessions:STARTING"),
    ],
)
def test_patch_that_does_not_fit_is_refused_and_nothing_is_changed(
    change: Edit | Value, why: str
) -> None:
    fits = Edit("consensus.rules.elections:is_quorum", "> len(voters)", "> 0")
    with pytest.raises(CannotPatch, match=why), patched([fits, change]):
        pass
    assert not elections.is_quorum({"a"}, frozenset("abc"))


@pytest.mark.parametrize("name", MUTATIONS)
def test_mutation_applies_and_has_a_valid_profile(name: str) -> None:
    mutation = MUTATIONS[name]
    with patched(mutation.changes):
        pass
    assert set(mutation.profile.faults) <= set(FAULTS)
    assert all(issubclass(workload(name), Workload) for name in mutation.profile.workloads)
    assert mutation.breaks.endswith(".")
    assert "|" not in mutation.breaks
    assert 1 <= mutation.within <= 100


def test_catalogue_covers_the_main_areas() -> None:
    areas = [mutation.area for mutation in MUTATIONS.values()]
    assert len(areas) >= 45
    for area in ("elections", "replication", "journal", "snapshots", "transport", "gateway"):
        assert areas.count(area) >= 2, area


# The search.


def mutation(name: str, within: int = 5) -> Mutation:
    """Return a mutation that changes nothing."""
    return Mutation(name, "locks", "Nothing.", (), within)


CATCHERS = {"first": 1, "third": 3, "never": 0}


def fake_run(attempt: Attempt) -> fake.Outcome:
    """Fake a run: `CATCHERS` gives the first seed that catches each mutation."""
    if attempt.name == "raises":
        raise AssertionError("invariant failed")
    at = CATCHERS[attempt.name]
    caught = 0 < at <= attempt.seed and not attempt.control
    return fake.outcome(
        attempt.seed, broken=Failure("tokens", "a token again", 2.0) if caught else None
    )


def test_search_finds_the_lowest_catching_seed() -> None:
    reported: list[str] = []
    search = Search([mutation("never"), mutation("third"), mutation("first")], 2, play=fake_run)
    findings = {
        item.mutation.name: item for item in search.run(lambda f: reported.append(f.mutation.name))
    }
    assert findings["first"].seed == 1
    assert findings["third"].seed == 3
    assert (findings["never"].seed, findings["never"].tried) == (None, 5)
    assert findings["never"].broken is None
    assert sorted(reported) == ["first", "never", "third"]
    assert search.control(findings.values()) == []


def test_assertion_of_the_product_counts_as_a_crash() -> None:
    (finding,) = Search([mutation("raises")], 1, play=fake_run).run()
    assert finding.broken is not None
    assert finding.broken.judge == "crash"
    assert finding.broken.text == "AssertionError: invariant failed"
    assert verdict(Lost("")) is not None
    assert verdict(Lost("it took longer than 60 s", late=True)) is None


def test_failure_of_unmodified_code_is_reported() -> None:
    search = Search([mutation("raises")], 1, play=fake_run)
    ((attempt, broken),) = search.control(search.run())
    assert attempt.control
    assert broken.judge == "crash"


# The table.


def caught(name: str, judge: str, seed: int) -> Finding:
    found = Finding(mutation(name), 5)
    found.record(seed, Failure(judge, "text", 1.0))
    return found


def test_table_shows_judge_and_seed_of_each_mutation() -> None:
    findings = [caught("a", "tokens", 2), caught("b", "crash", 1), Finding(mutation("c"), 5)]
    assert command.format_table(findings).splitlines()[2:] == [
        "| a | locks | Nothing. | tokens | 2 |",
        "| b | locks | Nothing. | crash | 1 |",
        "| c | locks | Nothing. | NOT CAUGHT | - |",
        "",
        "Caught by: tokens 1, crash 1.",
    ]


# The command.


def run(*arguments: str) -> int:
    """Run `mutate` and return its exit status."""
    parser = argparse.ArgumentParser()
    command.register(parser.add_subparsers(required=True), fake_run)
    options = parser.parse_args(["mutate", *arguments])
    return int(options.go(options))


def test_list_names_them_all(capsys: pytest.CaptureFixture[str]) -> None:
    assert run("--list") == 0
    lines = capsys.readouterr().out.splitlines()
    assert [line.split()[0] for line in lines] == list(MUTATIONS)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("--only", "missing"), "unknown mutation 'missing'"),
        (("--seeds", "0"), "--seeds 0 is below 1"),
        (("--jobs", "0"), "--jobs 0 is below 1"),
        (("--only", "two-holders", "--write", "page.md"), "omit --only"),
    ],
)
def test_usage_error_exits_with_64(
    capsys: pytest.CaptureFixture[str], arguments: tuple[str, ...], message: str
) -> None:
    assert run(*arguments) == 64
    assert message in capsys.readouterr().err


def test_uncaught_mutation_exits_with_1(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    chosen = {name: mutation(name, 2) for name in ("first", "never")}
    monkeypatch.setattr("chaos.mutation.catalogue.MUTATIONS", chosen)
    page = tmp_path / "page.md"
    assert run("--jobs", "1", "--write", str(page)) == 1
    out = capsys.readouterr().out
    assert "first: tokens, seed 1: a token again" in out
    assert "never: NOT CAUGHT by 2 seeds" in out
    assert "1 of 2 mutations were caught; the unmodified code passes the same seeds" in out
    assert not page.exists()
    del chosen["never"]
    assert run("--jobs", "1", "--write", str(page)) == 0
    row = "| first | locks | Nothing. | tokens | 1 |"
    assert row in page.read_text()
    assert row in capsys.readouterr().out


@pytest.mark.parametrize(
    ("names", "code", "message"),
    [
        (("first", "third"), 130, "interrupted: 1 mutations were caught, 0 were not"),
        (("never", "third"), 1, "interrupted: 0 mutations were caught, 1 were not"),
    ],
)
def test_interrupt_reports_partial_results(
    names: tuple[str, ...],
    code: int,
    message: str,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    def interrupted(finding: Finding) -> None:
        raise KeyboardInterrupt

    withins = {"first": 1, "never": 1, "third": 5}
    chosen = {name: mutation(name, withins[name]) for name in names}
    monkeypatch.setattr("chaos.mutation.catalogue.MUTATIONS", chosen)
    monkeypatch.setattr(command, "_print_finding", interrupted)
    assert run("--jobs", "1") == code
    assert message in capsys.readouterr().out


@pytest.mark.slow
def test_real_mutation_is_caught_and_its_control_passes() -> None:
    attempt = Attempt("two-holders", 1)
    outcome = play(attempt)
    assert outcome.broken is not None
    assert play(Attempt("two-holders", 1, control=True)).broken is None


def test_failed_patch_does_not_count_as_caught() -> None:
    assert verdict(Lost("Traceback\nAssertionError: it is broken", late=False)) is not None
    with pytest.raises(CannotPatch):
        verdict(
            Lost("Traceback\nchaos.mutation.patching.CannotPatch: there is no such", late=False)
        )
