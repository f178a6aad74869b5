"""Tests of the linearizability search against brute force, and of its limits."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from functools import partial
from random import Random

import pytest

from chaos.checkers.linear import configurations, search
from chaos.checkers.linear.search import find_order
from chaos.checkers.linear.steps import Model, Step
from chaos.history import FOREVER, Operation
from tests.chaos.checkers.histories import op

State = tuple[int, int]
"""A register with a lease: its value (0 for empty) and its earliest expiry."""
LEASE = 4
Transition = Callable[[State], Sequence[State]]


def write(value: int, begin: int, state: State) -> Sequence[State]:
    return ((value, begin + LEASE),)


def read(value: int, state: State) -> Sequence[State]:
    return (state,) if state[0] == value else ()


def swap(old: int, value: int, begin: int, state: State) -> Sequence[State]:
    return ((value, begin + LEASE),) if state[0] == old else ()


def added(value: int, state: State) -> Sequence[State]:
    return ((100 * state[0] + value, 99),)


def spontaneous(state: State) -> Iterable[tuple[int, State]]:
    return ((state[1], (0, 0)),) if state[0] else ()


MODEL: Model[State] = Model((0, 0), spontaneous)


def brute(steps: list[Step[State]], state: State = (0, 0), now: int = 0) -> bool:
    """Return whether the steps are linearizable by trying all orders, with integer times.

    `now` is the earliest time at which the next step can take effect.
    """
    required = [step for step in steps if not step.optional]
    if not required:
        return True
    latest = min(step.end for step in required)
    if now > latest:
        return False
    for step in steps:
        if step.begin > latest:
            continue
        rest = [other for other in steps if other is not step]
        if any(brute(rest, after, max(now, step.begin)) for after in step.transition(state)):
            return True
    return any(
        brute(steps, after, max(now, at)) for at, after in spontaneous(state) if at <= latest
    )


def at(begin: float, end: float | None, revision: int | None = None) -> Operation:
    item = op(begin, end, "register", revision=revision)
    return replace(item, begin=int(begin), end=item.end if end is None else int(end))


def drawn(random: Random) -> list[Step[State]]:
    steps = []
    for _ in range(random.randint(2, 6)):
        begin = random.randint(0, 12)
        end = begin + random.randint(1, 6)
        value, old = random.randint(1, 2), random.randint(0, 2)
        unacked = random.random() < 0.25
        draw = random.random()
        if draw < 0.4 and not unacked:
            steps.append(Step(at(begin, end), partial(read, old), read=True))
            continue
        change = partial(write, value) if draw < 0.7 else partial(swap, old, value)
        transition: Transition = partial(change, begin)
        steps.append(Step(at(begin, None if unacked else end), transition, optional=unacked))
    return steps


def test_search_agrees_with_brute_force() -> None:
    words = []
    for seed in range(1500):
        steps = drawn(Random(seed))
        expected = "linearizable" if brute(steps) else "not linearizable"
        assert find_order(MODEL, steps).validity == expected, f"seed {seed}"
        words.append(expected)
    assert 300 < words.count("linearizable") < 1200


def test_result_names_the_operation_and_previous_state() -> None:
    first = Step(at(0, 1), lambda s: write(1, 0, s))
    good = Step(at(2, 3), lambda s: read(1, s), read=True)
    bad = Step(at(2, 3), lambda s: read(2, s), read=True)
    found = find_order(MODEL, [bad, good, first])
    assert found.validity == "not linearizable"
    assert found.at is bad.operation
    assert found.states == ((1, LEASE),)
    assert found.before == (first.operation,)


def test_lease_does_not_expire_early() -> None:
    first = Step(at(0, 1), lambda s: write(1, 0, s))
    gone = [Step(at(2, end), lambda s: read(0, s), read=True) for end in (LEASE - 1, LEASE)]
    assert find_order(MODEL, [first, gone[0]]).validity == "not linearizable"
    assert find_order(MODEL, [first, gone[1]]).validity == "linearizable"


def test_optional_step_may_apply_late_or_never() -> None:
    unacked = Step(at(0, None), lambda s: write(2, 0, s), optional=True)
    reads = [
        Step(at(2 * n, 2 * n + 1), partial(read, v), read=True) for n, v in enumerate((0, 0, 2))
    ]
    assert find_order(MODEL, [unacked, *reads[:2]]).validity == "linearizable"
    assert find_order(MODEL, [unacked, *reads]).validity == "linearizable"
    again = Step(at(9, 10), lambda s: read(0, s), read=True)
    late = Step(at(11, 12), lambda s: read(2, s), read=True)
    # The write takes effect at most once.
    assert find_order(MODEL, [unacked, *reads, again, late]).validity == "not linearizable"


def test_optional_step_cannot_apply_after_its_deadline(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(search, "PRUNE_INTERVAL", 1)
    reads = [Step(at(2 * n, 2 * n + 1), lambda s: read(0, s), read=True) for n in range(5)]
    late = Step(at(20, 21), lambda s: read(2, s), read=True)
    words = {}
    for until in (7, 8, FOREVER):
        unacked = Step(at(0, None), lambda s: write(2, 0, s), optional=True, until=until)
        words[until] = find_order(MODEL, [unacked, *reads, late]).validity
    # The last read that missed the write began at 8.
    assert words == {7: "not linearizable", 8: "linearizable", FOREVER: "linearizable"}


def test_reads_apply_at_their_revision_and_writes_no_later() -> None:
    def scenario(read_at: int, write_at: int) -> list[Step[State]]:
        return [
            Step(at(0, 9, write_at), lambda s: write(1, 0, s)),
            Step(at(0, 9, read_at), lambda s: read(1, s), read=True),
            Step(at(0, 9, 5), lambda s: read(0, s), read=True),
        ]

    def position(read_at: int, write_at: int) -> str:
        return find_order(Model((0, 0)), scenario(read_at, write_at), "revision").validity

    assert position(7, 6) == "linearizable"
    assert position(7, 8) == "linearizable", "a retry reports its own revision"
    assert position(4, 6) == "not linearizable", (
        "the read that sees the write precedes the read that misses it"
    )
    assert find_order(Model((0, 0)), scenario(4, 6)).validity == "linearizable"


def by_revision(*steps: Step[State]) -> str:
    return find_order(Model((0, 0)), steps, "revision").validity


def test_read_follows_the_write_of_its_revision() -> None:
    change = Step(at(0, 9, 5), partial(write, 1, 0))
    assert by_revision(change, Step(at(0, 9, 5), partial(read, 1), read=True)) == "linearizable"
    assert by_revision(change, Step(at(0, 9, 5), partial(read, 0), read=True)) == "not linearizable"


def test_revisions_against_the_order_of_time_are_no_order() -> None:
    change = Step(at(0, 1, 9), partial(write, 1, 0))
    early, late = (Step(at(begin, 3, 5), partial(read, 0), read=True) for begin in (1, 2))
    assert by_revision(change, early) == "linearizable"
    assert by_revision(change, late) == "not linearizable"


def test_revision_order_respects_real_time() -> None:
    def told(*, last: int) -> str:
        return by_revision(
            Step(at(0, 10, 5), partial(read, 1), read=True),
            Step(at(0, 1, 6), partial(write, 1, 0)),
            Step(at(2, 9, 7), partial(write, 2, 0)),
            Step(at(0, 10, 8), partial(swap, 9, 9, 0), optional=True),
            Step(at(0, 10, 9), partial(write, 3, 0)),
            Step(at(11, 12, 10), partial(read, last), read=True),
        )

    assert told(last=3) == "linearizable"
    assert told(last=2) == "linearizable"
    assert told(last=1) == "not linearizable", "the second write began when the first had ended"


def unheard_crowd(count: int) -> list[Step[State]]:
    """Build optional writes and a read that none of them explains."""
    crowd = [Step(at(0, None), partial(added, v), optional=True) for v in range(10, 10 + count)]
    return [*crowd, Step(at(50, 51), lambda s: read(1, s), read=True)]


def test_search_beyond_its_limit_is_undecided() -> None:
    assert find_order(MODEL, unheard_crowd(4)).validity == "not linearizable"
    found = find_order(MODEL, unheard_crowd(12), visits=200)
    assert found.validity == "undecided"
    assert found.visited <= 200 + 14


def test_of_requests_that_do_the_same_the_oldest_goes_first() -> None:
    def crowd(equivalence: str | None) -> list[Step[State]]:
        return [
            Step(at(0, None), lambda s: swap(0, 3, 0, s), optional=True, equivalence=equivalence)
            for _ in range(12)
        ]

    last = Step(at(50, 51), lambda s: read(1, s), read=True)
    with_it = find_order(MODEL, [*crowd("swap"), last])
    without = find_order(MODEL, [*crowd(None), last])
    assert with_it.validity == without.validity == "not linearizable"
    assert with_it.visited < without.visited


def filled_again_and_again(*values: int) -> list[Step[State]]:
    """Build two optional writes that fill an empty register, and reads of `values`."""
    unacked = [Step(at(0, None), partial(swap, 0, 3, 0), optional=True) for _ in range(2)]
    reads = [
        Step(at(10 * n + 5, 10 * n + 9), partial(read, value), read=True)
        for n, value in enumerate(values)
    ]
    return [*unacked, *reads]


def test_merged_configurations_use_up_only_what_all_of_them_used(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(configurations, "MERGE_THRESHOLD", 1)
    assert find_order(MODEL, filled_again_and_again(3, 0, 3, 0)).validity == "linearizable"


def test_merging_does_not_invent_a_linearization(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(configurations, "MERGE_THRESHOLD", 1)
    assert find_order(MODEL, filled_again_and_again(3, 0, 3, 0, 3)).validity == "not linearizable"
    monkeypatch.setattr(search, "KEPT", 1)
    assert find_order(MODEL, filled_again_and_again(3, 0, 3, 0, 3)).validity == "undecided"


def test_merged_configurations_find_every_order_that_there_is(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(configurations, "MERGE_THRESHOLD", 1)
    for seed in range(600):
        steps = drawn(Random(seed))
        if brute(steps):
            assert find_order(MODEL, steps).validity == "linearizable", f"seed {seed}"
