"""Model of a transaction: votes, one decision and acknowledgements.

An open transaction aborts spontaneously at its timeout or when its session ends. Participants with
a callback acknowledge spontaneously. Transactions with an unacknowledged begin are skipped, because
their participants are unknown. `simple` covers the simple protocol.

The decision rule is from Mohan, Lindsay and Obermarck, Transaction Management in the R* Distributed
Database Management System (TODS 1986) §3.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

from chaos.checkers.common.clocks import clocks_of
from chaos.checkers.common.lifetimes import session_ends
from chaos.checkers.common.responses import retention, session_of, transaction_id
from chaos.checkers.linear.steps import Model, Step
from chaos.history import History, Operation

BY_ITSELF = frozenset(("timeout", "session-gone"))


class Transaction(NamedTuple):
    """State of a transaction.

    Args:
        votes: each participant's vote, in order.
        acked: whether each participant has acknowledged.
        decision: "commit", "abort", or None while open.
    """

    votes: tuple[str | None, ...]
    acked: tuple[bool, ...]
    decision: str | None = None
    reason: str | None = None

    @property
    def state(self) -> str:
        """The state's name in responses."""
        if self.decision is None:
            return "open"
        if all(self.acked):
            return "finished"
        return "committed" if self.decision == "commit" else "aborted"


State = Transaction | None
"""None before the transaction begins."""
States = tuple[State, ...]
IMPOSSIBLE: States = ()
CommandResult = tuple[State, str | None]
"""The state after a command and its error slug, if rejected."""


@dataclass(frozen=True, slots=True)
class Setup:
    """Properties of a transaction that are fixed at its begin.

    Args:
        positions: index of each participant.
        votes: votes sent with the begin.
        callbacks: indexes of the participants with a callback URL.
        guarded: a guard may turn a commit into an abort; the `guards` checker verifies that.
        timeout: earliest timeout.
        session_ends: earliest end of its session.
        forgotten: earliest end of its retention.
    """

    positions: Mapping[str, int]
    votes: tuple[str | None, ...]
    callbacks: tuple[int, ...]
    auto: bool
    guarded: bool
    timeout: int
    session_ends: int | None
    forgotten: int


def spontaneous(setup: Setup, state: State) -> Iterable[tuple[int, State]]:
    """Return the possible timeouts, session expiries and callback acknowledgements."""
    if state is None:
        return ()
    if state.decision is not None:
        return [
            (0, state._replace(acked=(*state.acked[:position], True, *state.acked[position + 1 :])))
            for position in setup.callbacks
            if not state.acked[position]
        ]
    late = (setup.timeout, state._replace(decision="abort", reason="timeout"))
    if setup.session_ends is None:
        return (late,)
    return late, (setup.session_ends, state._replace(decision="abort", reason="session-gone"))


def describe(setup: Setup, state: State) -> str:
    if state is None:
        return "not begun"
    votes = ", ".join(
        f"{name}: {state.votes[position]}" for name, position in setup.positions.items()
    )
    reason = f" ({state.reason})" if state.reason else ""
    return f"{state.state}{reason} with votes {votes}"


def begin(setup: Setup, state: State) -> CommandResult:
    if state is not None:
        return state, "begun"
    begun = Transaction(setup.votes, (False,) * len(setup.positions))
    if "abort" in setup.votes:
        return begun._replace(decision="abort", reason="vote"), None
    if setup.auto and None not in setup.votes:
        return begun._replace(decision="commit"), None
    return begun, None


def vote(name: str, what: str, setup: Setup, state: State) -> CommandResult:
    if state is None:
        return state, "unknown-transaction"
    position = setup.positions.get(name)
    if position is None:
        return state, "unknown-participant"
    given = state.votes[position]
    if given == what:
        return state, None
    if state.decision is not None:
        return state, "transaction-decided"
    if given is not None:
        return state, "vote-conflict"
    votes = (*state.votes[:position], what, *state.votes[position + 1 :])
    voted = state._replace(votes=votes)
    if what == "abort":
        return voted._replace(decision="abort", reason="vote"), None
    if setup.auto and None not in votes:
        return voted._replace(decision="commit"), None
    return voted, None


def commit(setup: Setup, state: State) -> CommandResult:
    if state is None:
        return state, "unknown-transaction"
    if state.decision is not None:
        return state, None if state.decision == "commit" else "transaction-decided"
    if None in state.votes:
        return state, "votes-missing"
    return state._replace(decision="commit"), None


def rollback(setup: Setup, state: State) -> CommandResult:
    if state is None:
        return state, "unknown-transaction"
    if state.decision is not None:
        return state, None if state.decision == "abort" else "transaction-decided"
    return state._replace(decision="abort", reason="rollback"), None


def acknowledge(name: str, setup: Setup, state: State) -> CommandResult:
    if state is None:
        return state, "unknown-transaction"
    position = setup.positions.get(name)
    if position is None:
        return state, "unknown-participant"
    if state.decision is None:
        return state, "transaction-open"
    acked = (*state.acked[:position], True, *state.acked[position + 1 :])
    return (state if state.acked[position] else state._replace(acked=acked)), None


def read_state(setup: Setup, state: State) -> CommandResult:
    return state, "unknown-transaction" if state is None else None


Command = Callable[[Setup, State], CommandResult]


def _command(item: Operation) -> Command | None:
    arguments = item.arguments
    match item.kind:
        case "transaction.vote":
            return partial(vote, str(arguments["participant"]), str(arguments["vote"]))
        case "transaction.ack":
            return partial(acknowledge, str(arguments["participant"]))
        case "transaction.commit":
            return commit
        case "transaction.rollback":
            return rollback
        case "transaction.read":
            return read_state
    return None


# Matching responses against the state.


def _fits(shown: Mapping[str, Any], setup: Setup, state: Transaction) -> bool:
    """Return whether the fields present in a response match the state."""
    if shown.get("shrunk"):
        is_retained = state.state in ("aborted", "finished")
        same_reason = _same_reason(shown.get("reason"), setup, state)
        return is_retained and same_reason and shown["decision"] == state.decision
    if "state" in shown and shown["state"] != state.state:
        return False
    if "decision" in shown and shown["decision"] != state.decision:
        return False
    if "state" in shown and not _same_reason(shown.get("reason"), setup, state):
        return False
    if "missing" in shown:
        missing = {
            name for name, position in setup.positions.items() if state.votes[position] is None
        }
        return set(shown["missing"]) == missing
    participants = shown.get("participants")
    return not isinstance(participants, dict) or _same_participants(participants, setup, state)


def _same_reason(reason: str | None, setup: Setup, state: Transaction) -> bool:
    if reason == state.reason:
        return True
    # Until an expired transaction is collected, each read recomputes the abort reason.
    return setup.session_ends is not None and {reason, state.reason} == BY_ITSELF


def _same_participants(shown: Mapping[str, Any], setup: Setup, state: Transaction) -> bool:
    if set(shown) != set(setup.positions):
        return False
    return all(
        (entry.get("vote"), bool(entry.get("acked")))
        == (state.votes[setup.positions[name]], state.acked[setup.positions[name]])
        for name, entry in shown.items()
    )


def _outcomes(command: Command, setup: Setup, state: State) -> Iterator[CommandResult]:
    """Yield the possible results of a command.

    A guarded commit may abort instead. A repeated vote may be rejected once its participant has
    rolled back.
    """
    after, refused = command(setup, state)
    yield after, refused
    if refused is None and _is_closed(command, setup, state):
        yield state, "transaction-decided"
    undecided = state is not None and state.decision is None
    if setup.guarded and undecided and after is not None and after.decision == "commit":
        aborted = after._replace(decision="abort", reason="guard")
        yield aborted, "transaction-decided" if command is commit else None


def _is_closed(command: Command, setup: Setup, state: State) -> bool:
    """Return whether the command is a vote by a participant that has rolled back."""
    if state is None or state.decision != "abort" or not isinstance(command, partial):
        return False
    return command.func is vote and state.acked[setup.positions[command.args[0]]]


def _answered(
    command: Command, slug: str | None, shown: Mapping[str, Any], setup: Setup, state: State
) -> States:
    return tuple(
        after
        for after, refused in _outcomes(command, setup, state)
        if refused == slug and (after is None or slug in _SILENT or _fits(shown, setup, after))
    )


_SILENT = frozenset(("unknown-transaction", "unknown-participant", "vote-conflict"))
"""Rejections that do not include the transaction's state."""


def _unacked(command: Command, setup: Setup, state: State) -> States:
    return tuple(
        after
        for after, refused in _outcomes(command, setup, state)
        if after != state and (refused is None or command is commit)
    )


def _conflict(position: int | None, given: str | None, state: State) -> States:
    """Apply a vote that was rejected because the participant had voted differently."""
    if state is None or position is None or state.decision is not None:
        return IMPOSSIBLE
    return (state,) if state.votes[position] == given else IMPOSSIBLE


def _forgotten(begin: bool, state: State) -> States:
    return (state,) if state is not None and state.decision is not None and begin else IMPOSSIBLE


# Reading the history.


def objects_of(history: History) -> Iterator[tuple[str, Model[State], list[Step[State]]]]:
    """Yield the name, model and steps of each transaction with an acknowledged begin."""
    clocks, sessions = clocks_of(history), session_ends(history)
    setups: dict[int, Setup] = {}
    steps: dict[int, list[Step[State]]] = {}
    remembered = retention(history)
    for item in history.of("transaction.begin"):
        number = transaction_id(item)
        if not item.ok or number is None or number in setups:
            continue
        session = session_of(item)
        names, votes = item.arguments["participants"], item.arguments.get("votes") or {}
        callbacks = item.arguments.get("callbacks") or {}
        setup = setups[number] = Setup(
            {str(name): at for at, name in enumerate(names)},
            tuple(votes.get(name) for name in names),
            tuple(at for at, name in enumerate(names) if name in callbacks),
            item.arguments.get("decide") == "auto",
            bool(item.arguments.get("guards")),
            clocks.earliest_expiry(item.begin, float(item.arguments["timeout"])),
            None if session is None else sessions.earliest(session),
            item.begin + remembered,
        )
        steps[number] = [Step(item, partial(_answered, begin, None, item.answer, setup))]
    for item in history.operations:
        if item.kind == "transactions.list" and item.ok:
            for shown in item.answer.get("transactions") or ():
                if isinstance(shown, dict) and shown.get("id") in setups:
                    setup = setups[shown["id"]]
                    transition = partial(_answered, read_state, None, shown, setup)
                    steps[shown["id"]].append(Step(item, transition, read=True))
            continue
        number = item.arguments.get("id")
        command = _command(item) if number in setups else None
        if command is not None:
            step = _step(item, command, setups[item.arguments["id"]])
            if step is not None:
                steps[item.arguments["id"]].append(step)
    for number, setup in setups.items():
        model: Model[State] = Model(
            None, partial(spontaneous, setup), describe=partial(describe, setup)
        )
        yield f"transaction {number}", model, steps[number]


def _step(item: Operation, command: Command, setup: Setup) -> Step[State] | None:
    read = item.kind == "transaction.read"
    if item.outcome == "unknown":
        return None if read else Step(item, partial(_unacked, command, setup), optional=True)
    if item.ok:
        return Step(item, partial(_answered, command, None, item.answer, setup), read=read)
    if item.slug == "forgotten":
        late = item.end >= setup.forgotten
        return Step(item, partial(_forgotten, late), read=read)
    if item.slug == "vote-conflict":
        position = setup.positions.get(str(item.answer.get("participant")))
        return Step(item, partial(_conflict, position, item.answer.get("vote")))
    if item.slug in _REFUSALS:
        return Step(item, partial(_answered, command, item.slug, item.answer, setup), read=read)
    return None


_REFUSALS = frozenset(
    (
        "unknown-transaction",
        "unknown-participant",
        "transaction-decided",
        "transaction-open",
        "votes-missing",
    )
)
"""Rejections that depend on the state, unlike `no-leader` or `overloaded`."""
