"""The field `guards` of the requests that begin a transaction or write keys."""

from typing import Annotated

from raftcoord import commands
from raftcoord.commands import TransactionBounds
from raftcoord.commands.transactions import Number
from raftcoord.errors import Malformed
from raftcoord.validation import fields

_GUARD = "{lock, token}, {ring, version}, {ring, key, member}, {ring, partition, token}, {session}"


class Guard(commands.Guard, frozen=True):
    """Condition that must hold when the commit is decided.

    It has `lock` and `token`; `ring` and `version`; `ring`, `key` and `member`; `ring`, `partition`
    and `token`; or `session`.

    Args:
        partition: the number or name of a partition. The member that got it with `token` must
            still have it, or not yet have acknowledged its loss.
    """

    partition: Number | str | None = None


def _check(field: str, given: tuple[Guard, ...]) -> tuple[commands.Guard, ...]:
    fields.number(field, len(given), 0, TransactionBounds.GUARDS)
    return tuple([_parse(field, guard) for guard in given]) if given else ()


def _parse(field: str, given: Guard) -> commands.Guard:
    """Return a guard as commands have it. Raises Malformed."""
    ring, partition, token = given.ring, given.partition, given.token
    if partition is None:
        guard = commands.Guard(
            lock=given.lock,
            token=token,
            ring=ring,
            version=given.version,
            key=given.key,
            member=given.member,
            session=given.session,
        )
        is_valid = guard.complete and guard.guarded_partition() is None
    elif ring is not None and token is not None:
        guard = commands.Guard.of_partition(ring, partition, token)
        is_valid = given == Guard(ring=ring, partition=partition, token=token)
    else:
        is_valid = False
    if not is_valid:
        raise Malformed(f"a guard is one of {_GUARD}", field=field, allowed=_GUARD)
    for name in (given.lock, ring, given.member, partition):
        if isinstance(name, str):
            fields.name(field, name)
    fields.number(field, len(given.key or ""), 0, TransactionBounds.GUARD_KEY)
    return guard


Guards = Annotated[
    tuple[Guard, ...], fields.Allowed(f"up to {TransactionBounds.GUARDS} of {_GUARD}", _check)
]
