"""Model of a transaction key in the simple protocol: one prepared value at a time, decided once.

A prepared value aborts spontaneously when it expires. Earlier decisions stay in the state while
later requests still refer to them.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from chaos.checkers.linear.steps import Model

PREPARED, COMMITTED, ABORTED = "prepared", "committed", "aborted"


class KeyState(NamedTuple):
    """State of one key.

    Args:
        last: highest known transaction id.
        value: value of the latest prepare, or None.
        state: state of the latest prepare, or None.
        number: its transaction id; 0 until a response reveals it.
        until: its earliest expiry.
        earlier: value and state of earlier prepares.
    """

    last: int
    value: str | None = None
    state: str | None = None
    number: int = 0
    until: int = 0
    earlier: frozenset[tuple[str, str]] = frozenset()


States = tuple[KeyState, ...]
IMPOSSIBLE: States = ()


def spontaneous(current: KeyState) -> Iterable[tuple[int, KeyState]]:
    """Return the abort of a prepared value at its expiry."""
    return (
        ((current.until, current._replace(state=ABORTED, until=0)),)
        if current.state == PREPARED
        else ()
    )


def last_number(current: KeyState) -> int:
    """Return the model's level: transaction ids never decrease."""
    return current.last


def describe(current: KeyState) -> str:
    if current.state is None:
        return "nothing prepared"
    number = f" (transaction {current.number})" if current.number else ""
    return f"{current.value} {current.state}{number}"


MODEL: Model[KeyState] = Model(KeyState(0), spontaneous, last_number, describe)


class Prepare(NamedTuple):
    """A prepare request.

    Args:
        until: earliest expiry of the value.
        begin: time of the invocation.
        last_queried: time of the last response about each value.
    """

    value: str
    until: int
    begin: int
    last_queried: Mapping[str, int]

    def keeps(self, value: str) -> bool:
        """Return whether a later response depends on the decision about `value`."""
        return value != self.value and self.last_queried.get(value, 0) >= self.begin


def prepared(prepare: Prepare, number: int, current: KeyState) -> States:
    """Apply a prepare; `number` is 0 if it was not acknowledged."""
    if current.state == PREPARED or (number and number <= current.last):
        return IMPOSSIBLE
    earlier = current.earlier
    if current.value is not None and current.state is not None:
        every = {*earlier, (current.value, current.state)}
        earlier = frozenset(old for old in every if prepare.keeps(old[0]))
    last = number or current.last
    return (KeyState(last, prepare.value, PREPARED, number, prepare.until, earlier),)


def _known(number: int, current: KeyState) -> KeyState | None:
    """Return the state with `number` as the id of its latest prepare, or None if impossible."""
    if current.number == number:
        return current if number else None
    if current.number == 0 and current.value is not None and number > current.last:
        return current._replace(number=number, last=number)
    return None


def already_prepared(number: int | None, current: KeyState) -> States:
    """Apply a prepare that was rejected because transaction `number` is undecided."""
    known = current if number is None else _known(number, current)
    return (known,) if known is not None and known.state == PREPARED else IMPOSSIBLE


class Decide(NamedTuple):
    """A commit or rollback of `value`, or of the latest prepare if `value` is None."""

    value: str | None
    state: str


def _state_of(value: str | None, current: KeyState) -> str | None:
    if value is None or value == current.value:
        return current.state
    return next((state for old, state in current.earlier if old == value), None)


def decided(decide: Decide, number: int | None, current: KeyState) -> States:
    """Apply an acknowledged decision, which may be a repetition."""
    state = _state_of(decide.value, current)
    latest = decide.value is None or decide.value == current.value
    if state is None:
        return IMPOSSIBLE
    if latest and number is not None:
        known = _known(number, current)
        if known is None:
            return IMPOSSIBLE
        current = known
    if state == PREPARED:
        return (current._replace(state=decide.state, until=0),)
    return (current,) if state == decide.state else IMPOSSIBLE


def may_be_decided(decide: Decide, current: KeyState) -> States:
    """Apply a decision with an unknown outcome."""
    if _state_of(decide.value, current) != PREPARED:
        return IMPOSSIBLE
    return (current._replace(state=decide.state, until=0),)


def contrary(decide: Decide, current: KeyState) -> States:
    """Apply a decision that was rejected because the opposite was decided."""
    other = COMMITTED if decide.state == ABORTED else ABORTED
    return (current,) if _state_of(decide.value, current) == other else IMPOSSIBLE


class NotPrepared(NamedTuple):
    """A decision rejected because its value is unknown.

    Args:
        at: time of the response.
        shown: reported state of the key's latest prepare; "none" if there is none.
        kept: minimum retention deadline of each value's decision.
    """

    decide: Decide
    at: int
    shown: str | None
    kept: Mapping[str, int]

    def forgotten(self, value: str | None) -> bool:
        """Return whether the decision about `value` may have expired."""
        return value is None or self.kept.get(value, 0) <= self.at


def not_prepared(refusal: NotPrepared, current: KeyState) -> States:
    """Apply a decision that was rejected because its value is unknown."""
    value = refusal.decide.value
    state = _state_of(value, current)
    target = current.value if value is None else value
    if state == PREPARED or (state is not None and not refusal.forgotten(target)):
        return IMPOSSIBLE
    if refusal.shown in (None, current.state or "none"):
        return (current,)
    gone = refusal.shown == "none" and refusal.forgotten(current.value)
    return (current,) if gone else IMPOSSIBLE


def decided_by_number(number: int, state: str, current: KeyState) -> States:
    """Apply an acknowledged /v1 decision about a transaction of this key."""
    known = _known(number, current)
    if known is None:
        # Either an earlier prepare or one that has not happened yet.
        return (current,) if number <= current.last else IMPOSSIBLE
    if known.state == PREPARED:
        return (known._replace(state=state, until=0),)
    return (known,) if known.state == state else IMPOSSIBLE


def contrary_by_number(number: int, state: str, current: KeyState) -> States:
    """Apply a /v1 decision that was rejected because the opposite was decided."""
    known = _known(number, current)
    if known is None:
        return (current,) if number <= current.last else IMPOSSIBLE
    return IMPOSSIBLE if known.state in (PREPARED, state) else (known,)


def may_be_decided_by_number(number: int, state: str, current: KeyState) -> States:
    """Apply a /v1 decision with an unknown outcome or an unknown key."""
    known = _known(number, current)
    if known is None or known.state != PREPARED:
        return IMPOSSIBLE
    return (known._replace(state=state, until=0),)


def never(current: KeyState) -> States:
    """Reject a response that is impossible in any state."""
    return IMPOSSIBLE
