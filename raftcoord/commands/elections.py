"""Elections: a lock with a value.

An election is the lock of its name behind `LOCK`, a character that no caller's name may have. So
to campaign is `AcquireLock`, to resign `ReleaseLock`, and queue, lease, token and cancel are those
of every lock. Only the value has a command of its own.

Source: Chubby (OSDI 2006) §2.2, where the leader writes its identity into the file it has locked.
"""

from typing import Any, Final

from raftcoord.commands.base import Command, Meta, Reply

LOCK: Final = "\x01"


def candidacy(value: Any, meta: Meta | None) -> Meta | None:
    """Return the lock metadata of a campaign, or None if both arguments are None.

    Args:
        value: the value to set when the candidate is elected.
        meta: the caller's own metadata.
    """
    attached = {"value": value, "meta": meta}
    return {key: item for key, item in attached.items() if item is not None} or None


class ProclaimValue(Command, frozen=True, tag="election.proclaim"):
    """Command by which the leader of an election sets its value; None clears it.

    `owner`, `session` and `token` identify the leader's grant.

    Errors: session-gone, not-holder.
    """

    name: str
    owner: str
    token: int
    value: Any
    session: int | None = None


class Proclaimed(Reply, frozen=True, tag="election.proclaimed"):
    """Confirmation that the value was set in the term with this token."""

    name: str
    token: int
