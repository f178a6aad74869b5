"""Mutations of the memory budget."""

from typing import Any

from chaos.mutation.mutation import Mutation
from chaos.mutation.patching import Change, Edit, Value

_BUDGET = "machine.budget:Budget"
_STORE = "machine.store.tables:Store"
_LOW: dict[str, Any] = {
    "seconds": 10.0,
    "load": 80.0,
    "pause": 0.5,
    "http_every": 0,
    "faults": {"low_budget": 6, "snapshot": 1, "kill": 1},
}


def _budget(name: str, breaks: str, change: Change) -> Mutation:
    return Mutation(name, "budget", breaks, (change,), within=10, base="budget", focus=_LOW)


MUTATIONS = (
    _budget(
        "budget-rejects-vote",
        "The budget rejects priority commands, such as a vote or a release.",
        Edit("machine.execution:Executor._check_budget", "command.priority or ", ""),
    ),
    _budget(
        "budget-rejects-leave",
        "The budget rejects essential commands, such as leaving a ring.",
        Edit("machine.execution:Executor._check_budget", "command.essential or ", ""),
    ),
    _budget(
        "budget-without-reserve",
        "Transactions and slots take the space that is reserved for sessions and locks.",
        Value("machine.budget:RESERVE_PERCENT", 0),
    ),
    _budget(
        "reserve-closed-to-locks",
        "Sessions and locks are rejected although their reserve is free.",
        Value("machine.budget:RESERVED_FOR", frozenset()),
    ),
    _budget(
        "budget-without-shares",
        "One owner can take all the space.",
        Edit(f"{_BUDGET}.check", "held > SHARE * free", "free < 0"),
    ),
    _budget(
        "rejected-bytes-stay-counted",
        "The rollback of a rejected command does not refund its rows.",
        Edit(f"{_STORE}.rollback", "tables.get(id(rows))", "None"),
    ),
    _budget(
        "bytes-lost-by-snapshots",
        "Restoring a snapshot does not count its rows.",
        Edit("machine.machine:Machine._load", "store.charge_loaded(table)", "()"),
    ),
    _budget(
        "shrinks-without-permission",
        "Transactions shrink under pressure although the operator has not allowed it.",
        Edit(f"{_BUDGET}.shrinks", "bool(self._store.counters.get(_SHRINK))", "True"),
    ),
)
