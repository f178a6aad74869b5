"""Model of a transaction key in the simple protocol: one prepared value at a time, decided once.

A prepared value aborts spontaneously when it expires. Earlier decisions stay in the state while
later requests still refer to them.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from chaos.checkers.linear.steps import Model

PREPARED, COMMITTED, ABORTED = "prepared", "committed", "aborted"


class Deal(NamedTuple):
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
    olds: frozenset[tuple[str, str]] = frozenset()


States = tuple[Deal, ...]
NOTHING: States = ()


def alone(deal: Deal) -> Iterable[tuple[int, Deal]]:
    """Return the abort of a prepared value at its expiry."""
    return ((deal.until, deal._replace(state=ABORTED, until=0)),) if deal.state == PREPARED else ()


def last_number(deal: Deal) -> int:
    """Return the model's level: transaction ids never decrease."""
    return deal.last


def words(deal: Deal) -> str:
    if deal.state is None:
        return "nothing prepared"
    number = f" (transaction {deal.number})" if deal.number else ""
    return f"{deal.value} {deal.state}{number}"


MODEL: Model[Deal] = Model(Deal(0), alone, last_number, words)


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
    asked: Mapping[str, int]

    def keeps(self, value: str) -> bool:
        """Return whether a later response depends on the decision about `value`."""
        return value != self.value and self.asked.get(value, 0) >= self.begin


def prepared(prepare: Prepare, number: int, deal: Deal) -> States:
    """Apply a prepare; `number` is 0 if it was not acknowledged."""
    if deal.state == PREPARED or (number and number <= deal.last):
        return NOTHING
    olds = deal.olds
    if deal.value is not None and deal.state is not None:
        every = {*olds, (deal.value, deal.state)}
        olds = frozenset(old for old in every if prepare.keeps(old[0]))
    last = number or deal.last
    return (Deal(last, prepare.value, PREPARED, number, prepare.until, olds),)


def _known(number: int, deal: Deal) -> Deal | None:
    """Return the state with `number` as the id of its latest prepare, or None if impossible."""
    if deal.number == number:
        return deal if number else None
    if deal.number == 0 and deal.value is not None and number > deal.last:
        return deal._replace(number=number, last=number)
    return None


def already_prepared(number: int | None, deal: Deal) -> States:
    """Apply a prepare that was rejected because transaction `number` is undecided."""
    known = deal if number is None else _known(number, deal)
    return (known,) if known is not None and known.state == PREPARED else NOTHING


class Decide(NamedTuple):
    """A commit or rollback of `value`, or of the latest prepare if `value` is None."""

    value: str | None
    state: str


def _state_of(value: str | None, deal: Deal) -> str | None:
    if value is None or value == deal.value:
        return deal.state
    return next((state for old, state in deal.olds if old == value), None)


def decided(decide: Decide, number: int | None, deal: Deal) -> States:
    """Apply an acknowledged decision, which may be a repetition."""
    state = _state_of(decide.value, deal)
    latest = decide.value is None or decide.value == deal.value
    if state is None:
        return NOTHING
    if latest and number is not None:
        known = _known(number, deal)
        if known is None:
            return NOTHING
        deal = known
    if state == PREPARED:
        return (deal._replace(state=decide.state, until=0),)
    return (deal,) if state == decide.state else NOTHING


def may_be_decided(decide: Decide, deal: Deal) -> States:
    """Apply a decision with an unknown outcome."""
    if _state_of(decide.value, deal) != PREPARED:
        return NOTHING
    return (deal._replace(state=decide.state, until=0),)


def contrary(decide: Decide, deal: Deal) -> States:
    """Apply a decision that was rejected because the opposite was decided."""
    other = COMMITTED if decide.state == ABORTED else ABORTED
    return (deal,) if _state_of(decide.value, deal) == other else NOTHING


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


def not_prepared(refusal: NotPrepared, deal: Deal) -> States:
    """Apply a decision that was rejected because its value is unknown."""
    value = refusal.decide.value
    state = _state_of(value, deal)
    asked = deal.value if value is None else value
    if state == PREPARED or (state is not None and not refusal.forgotten(asked)):
        return NOTHING
    if refusal.shown in (None, deal.state or "none"):
        return (deal,)
    gone = refusal.shown == "none" and refusal.forgotten(deal.value)
    return (deal,) if gone else NOTHING


def decided_by_number(number: int, state: str, deal: Deal) -> States:
    """Apply an acknowledged /v1 decision about a transaction of this key."""
    known = _known(number, deal)
    if known is None:
        # Either an earlier prepare or one that has not happened yet.
        return (deal,) if number <= deal.last else NOTHING
    if known.state == PREPARED:
        return (known._replace(state=state, until=0),)
    return (known,) if known.state == state else NOTHING


def contrary_by_number(number: int, state: str, deal: Deal) -> States:
    """Apply a /v1 decision that was rejected because the opposite was decided."""
    known = _known(number, deal)
    if known is None:
        return (deal,) if number <= deal.last else NOTHING
    return NOTHING if known.state in (PREPARED, state) else (known,)


def may_be_decided_by_number(number: int, state: str, deal: Deal) -> States:
    """Apply a /v1 decision with an unknown outcome or an unknown key."""
    known = _known(number, deal)
    if known is None or known.state != PREPARED:
        return NOTHING
    return (known._replace(state=state, until=0),)


def never(deal: Deal) -> States:
    """Reject a response that is impossible in any state."""
    return NOTHING
