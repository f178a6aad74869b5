"""The model of keys accepts random logs, and finds the violations that no mutation reaches."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest
from msgspec.structs import replace

from chaos.simulation.judges.models.log import Models
from raftcoord.commands import (
    AnyCommand,
    CommitKeys,
    DeleteKeys,
    KeysCommitted,
    PutKey,
    Span,
)
from raftcoord.commands.access import (
    OPERATOR,
    BeginAccess,
    PutCredential,
    PutIdentity,
    PutRole,
    Rule,
)
from raftcoord.errors import LimitReached
from raftcoord.machine import Machine
from tests.chaos.judges.harness import Step, cases, check_script
from tests.machine.compatibility.replay import owner_of_bound
from tests.machine.helpers import check_indexes
from tests.machine.logs import LogMaker


class KeyLogMaker(LogMaker):
    """Maker of logs that consist mostly of commits of keys, and of sessions."""

    def _command(self) -> AnyCommand:
        return self._random.choice((self._keys, self._keys, self._session, super()._command))()


@pytest.mark.parametrize(
    "limits", [{}, {"COMMIT_KEYS": 4}, {"KEY_HISTORY": 20}], ids=["default", "commit", "history"]
)
@pytest.mark.parametrize("seed", range(2))
def test_batches_of_commits_follow_the_model(
    seed: int, limits: dict[str, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, limit in limits.items():
        monkeypatch.setattr(owner_of_bound(name), name, limit)
    machine, models = Machine(), Models()
    maker = KeyLogMaker(Random(seed), machine)
    for number in range(60):
        entry = maker.batch()[0] if number else maker.raised()
        models.check(*entry, machine.apply(*entry), machine)
        if number % 20 == 19:
            check_indexes(machine)
            machine.restore(machine.pack())
    assert machine.key_store.version > 50


PUT = CommitKeys((PutKey(b"a/k", b"v"),))
DELETE_ALL = CommitKeys((DeleteKeys(Span.of_prefix(b"")),))
WRITER_OF_A = [
    Step(BeginAccess("root", "root", b"digest"), caller=OPERATOR),
    Step(PutRole("writer", (Rule("write", "keys", "a/"),)), caller="root", version=3),
    Step(PutIdentity("ann", ("writer",)), caller="root"),
    Step(PutCredential("ann", "ann", b"other"), caller="root"),
]


def change_value(machine: Machine) -> None:
    table = machine.key_store.table
    machine._store.put(table, b"a/k", replace(table[b"a/k"], value=b"other"))


VIOLATIONS = {
    "table differs from the history": (
        [Step(PUT, damage=change_value)],
        "key store",
        "holds",
    ),
    "deletion is rejected for space": (
        [Step(DELETE_ALL, LimitReached("full", field="keys", reason="memory"))],
        "budget",
        "for space",
    ),
    "span is wider than the rule": (
        [*WRITER_OF_A, Step(PUT, caller="ann"), Step(DELETE_ALL, KeysCommitted(3), caller="ann")],
        "access",
        "without permission",
    ),
}


@cases(VIOLATIONS)
def test_wrong_commit_is_a_violation(case: Any) -> None:
    check_script(*case)
