"""The guards of a write of keys: those of a transaction, and the term of an election.

An election is a lock with a reserved name, so its guard reaches the log as that of a lock.
"""

from typing import Annotated, get_args

from msgspec.structs import asdict, replace

from raftcoord import commands
from raftcoord.commands.locks import ELECTION_PREFIX
from raftcoord.errors import GuardFailed, Malformed
from raftcoord.server.handling.guards import Guard, Guards
from raftcoord.validation import fields
from raftcoord.validation.meanings import means

_SHARED: fields.Allowed = get_args(Guards)[1]
_ELECTION = "{election, token}"


class KeyGuard(Guard, frozen=True):
    """A transaction's guard, or `election` and `token`.

    Attributes:
        election: an election whose term with `token` must not have ended.
    """

    election: str | None = None


def _check(field: str, given: tuple[KeyGuard, ...]) -> tuple[commands.Guard, ...]:
    assert _SHARED.check is not None
    checked = _SHARED.check(field, tuple([_as_lock(field, guard) for guard in given]))
    return tuple(
        guard if one.election is None else replace(guard, lock=ELECTION_PREFIX + one.election)
        for one, guard in zip(given, checked, strict=True)
    )


def _as_lock(field: str, given: KeyGuard) -> Guard:
    """Return a guard with any election in place of the lock, so that the same rules apply."""
    values = asdict(given)
    election = values.pop("election")
    if election is None:
        return Guard(**values)
    if given.token is None or given != KeyGuard(token=given.token, election=election):
        text = f"the guard of an election is {_ELECTION}"
        raise Malformed(text, field=field, allowed=_ELECTION)
    return Guard(lock=election, token=given.token)


KeyGuards = Annotated[
    tuple[KeyGuard, ...],
    fields.Allowed(f"{_SHARED.text}, {_ELECTION}", _check),
    means("conditions on locks, elections, rings or sessions. If one fails, nothing is changed."),
]


def in_api_terms(error: GuardFailed) -> GuardFailed:
    """Return the error with the guard that the request had, if it was that of an election."""
    guard = error.fields["guard"]
    if not guard.get("lock", "").startswith(ELECTION_PREFIX):
        return error
    name, token = guard["lock"].removeprefix(ELECTION_PREFIX), guard["token"]
    text = f"the guard on election {name} with token {token} does not hold; nothing was changed"
    return GuardFailed(text, **{**error.fields, "guard": {"election": name, "token": token}})
