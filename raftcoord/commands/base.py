"""Base classes of commands and replies.

Both are frozen, carry their tag in the field `type`, and reject unknown fields. Durations are
integer milliseconds of cluster time. The state machine assigns session ids, transaction ids and
fencing tokens.
"""

from collections.abc import Iterable, Iterator
from typing import Any, ClassVar, Literal

from msgspec import Struct

from raftcoord.shared.kinds import Kind

Meta = dict[str, Any]
"""Caller-defined metadata: a JSON object of at most `bounds.META_BYTES` as MessagePack."""

Verb = Literal["read", "write", "admin"]


class Need(Struct, frozen=True, gc=False):
    """Permission that a request needs. `name` is empty if the kind has no names, or for all."""

    verb: Verb
    kind: Kind
    name: str = ""

    def __iter__(self) -> Iterator[str]:
        return iter((self.verb, self.kind, self.name))


class Command(
    Struct,
    frozen=True,
    forbid_unknown_fields=True,
    omit_defaults=True,
    tag_field="type",
    gc=False,
):
    """Request to change the replicated state.

    Fields at their default are not encoded, so a build that lacks them can still read the command.

    Attributes:
        priority: the command renews a lease, releases a resource, or records a vote or decision. It
            has reserved queue capacity and does not trigger deadlines of the last second, so a
            request sent in time does not fail because another one was read first.
        essential: the command frees space, finishes begun work or administers the cluster, so the
            memory budget never rejects it. Priority commands are essential too.
        internal: only nodes send the command, so permissions are not checked.
        batch_places: its share of a batch of `bounds.BATCH`; more than 1 if it can change thousands
            of records. An entry is applied in slices, but committing it and waking its waiters
            takes one turn.
    """

    priority: ClassVar[bool] = False
    essential: ClassVar[bool] = False
    internal: ClassVar[bool] = False
    batch_places: ClassVar[int] = 1

    def may_free_space(self) -> bool:
        """Return whether a cluster with full disks accepts the command, so that it can recover.

        Renewals and the nodes' own commands never stop, and would use up the space that is left.
        """
        return self.essential and not self.internal

    def needs(self) -> Iterable[Need]:
        """Return the permissions that the caller needs: by default, those of a full admin."""
        return (Need("admin", "*"),)

    def used_sessions(self) -> Iterable[tuple[int, Verb]]:
        """Return the sessions that the command acts on: by default, that of its field `session`.

        Each comes with the permission on all sessions that a caller needs if it is not the owner.
        """
        session = getattr(self, "session", None)
        return () if session is None else ((session, "admin"),)

    def requested(self) -> "Command":
        """Return the command without the fields that differ when a client retries its request."""
        return self


class Reply(
    Struct,
    frozen=True,
    forbid_unknown_fields=True,
    omit_defaults=True,
    tag_field="type",
    gc=False,
):
    """Result of a successful command.

    Replies are stored in the replicated state and must have the same bytes in every build, so
    fields at their default are not encoded.
    """
