"""Commands for keys: a replicated, ordered store of small values.

One command makes every change; a single put is a commit without conditions. Keys and values are
bytes. The store has a version of its own, which each commit that changes a key raises by one.

Replies contain no values. A node that has to return some reads them from the history afterwards
(`machine.keys.reads`), so the other nodes neither compute nor store them.

Source: etcd's transactions (etcdserverpb.TxnRequest).
"""

from collections.abc import Iterable
from typing import ClassVar, Final, Literal

from msgspec import Struct

from raftcoord.commands import bounds, refusals
from raftcoord.commands.base import Command, Need, Reply, Verb
from raftcoord.commands.locks import lock_need
from raftcoord.commands.transactions import Guard


class KeyBounds:
    """Limits on keys, in the units of `bounds`."""

    KEY_BYTES: Final = 1_024
    VALUE_BYTES: Final = 256 << 10
    """A request body ends at 1 MiB, and may hold a value in base64."""
    KEY_TTL: Final = 2_592_000_000
    COMMIT_OPERATIONS: Final = 128
    """Conditions of a commit of keys, and operations per branch, as in etcd."""
    COMMIT_KEYS: Final = 4_096
    COMMIT_BYTES: Final = 16 << 20
    """Keys that one commit may compare or change, and the size of their present values."""
    KEY_HISTORY: Final = 100_000
    """Changes of keys that are kept for watches and for reads at an earlier version."""
    KEY_HISTORY_BYTES: Final = 32 << 20
    """Their size below level 5, and the highest default from then on."""


AFTER_ALL_KEYS: Final = b"\xff" * (KeyBounds.KEY_BYTES + 1)
"""End of a span that has no upper limit."""

KeyField = Literal["version", "created", "writes", "session", "value"]
Relation = Literal["=", "!=", "<", ">"]


class Span(Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """The keys from `start` up to, but not including, `end`."""

    start: bytes
    end: bytes

    @classmethod
    def of_key(cls, key: bytes) -> "Span":
        """Return the span of one key."""
        return cls(key, key + b"\0")

    @classmethod
    def of_prefix(cls, prefix: bytes) -> "Span":
        """Return the span of all keys with a prefix."""
        kept = prefix.rstrip(b"\xff")
        return cls(prefix, kept[:-1] + bytes((kept[-1] + 1,)) if kept else AFTER_ALL_KEYS)

    @property
    def is_one_key(self) -> bool:
        """Whether `start` is the only key that the span can hold."""
        return self.end == self.start + b"\0"

    def __contains__(self, key: bytes) -> bool:
        return self.start <= key < self.end

    def prefix(self) -> bytes:
        """Return a prefix that all keys of the span share: `a/` for the span from `a/` to `a0`."""
        start, end = self.start, self.end
        if self.is_one_key:
            return start
        pairs = enumerate(zip(start, end, strict=False))
        shared = next((at for at, (one, other) in pairs if one != other), min(len(start), len(end)))
        longer = start[: shared + 1]
        return longer if end == Span.of_prefix(longer).end else start[:shared]


class Comparison(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, gc=False):
    """Condition that each key of a span must meet.

    An empty span counts as one key whose numbers are 0, and fails every comparison of the value.

    Args:
        field: a field of `machine.keys.records.Entry`.
        numbers: for "=", the allowed numbers; for "!=", the excluded ones; otherwise one number.
        value: replaces `numbers` if the field is the value.
    """

    span: Span
    field: KeyField
    relation: Relation
    numbers: tuple[int, ...] = ()
    value: bytes = b""


class _Operation(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, gc=False):
    """Step of a commit."""


class PutKey(_Operation, frozen=True, tag="put"):
    """Operation that creates or replaces a key.

    Args:
        value: None keeps the value of an existing key.
        is_json: the value is JSON that the API can return as such, in MessagePack too.
        session: the key is deleted when this session ends; 0 for none.
        ttl: milliseconds after which the key is deleted; 0 for never.
        keep_lifetime: keep the session and the expiry of an existing key.
    """

    key: bytes
    value: bytes | None
    is_json: bool = False
    session: int = 0
    ttl: int = 0
    keep_lifetime: bool = False


class AddToKey(_Operation, frozen=True, tag="add"):
    """Operation that adds to a decimal integer. A missing key counts as 0.

    Args:
        ttl: as in `PutKey`, if the operation creates the key. An existing key keeps its lifetime.
    """

    key: bytes
    amount: int
    ttl: int = 0


class DeleteKeys(_Operation, frozen=True, tag="delete"):
    """Operation that deletes the keys of a span.

    Args:
        limit: delete at most this many, and only as many as the commit allows; 0 for all or none.
    """

    span: Span
    limit: int = 0


class ReadKeys(_Operation, frozen=True, tag="read"):
    """Operation that changes nothing. It needs the permission to read, and marks a position."""

    span: Span


class Choice(_Operation, frozen=True, tag="choice"):
    """Operation that runs `then` if all conditions hold, and else `otherwise`.

    All conditions of a commit, also nested ones, see the state before the commit.
    """

    conditions: tuple[Comparison, ...] = ()
    then: "tuple[KeyOperation, ...]" = ()
    otherwise: "tuple[KeyOperation, ...]" = ()


KeyOperation = PutKey | AddToKey | DeleteKeys | ReadKeys | Choice


class CommitKeys(Command, frozen=True, tag="key.commit"):
    """Command to run operations in order, either all or none.

    Args:
        guards: conditions on locks, rings and sessions; the command is rejected if one fails.

    Errors: guard-failed, session-gone, unknown-key, not-a-counter, limit-reached, malformed.
    """

    operations: tuple[KeyOperation, ...]
    guards: tuple[Guard, ...] = ()

    @property
    def batch_places(self) -> int:  # type: ignore[override]
        """Places in a batch. A span can have thousands of keys, so it takes a whole batch."""
        places = 0
        for part in self.parts():
            is_wide = isinstance(part, (DeleteKeys, Comparison)) and not part.span.is_one_key
            places += bounds.BATCH if is_wide else type(part) is not Choice
        return places

    def may_free_space(self) -> bool:
        kinds = set(map(type, self.parts()))
        return DeleteKeys in kinds and kinds.isdisjoint((PutKey, AddToKey))

    def parts(self) -> list[KeyOperation | Comparison]:
        """Return the operations and conditions of all branches, the outer ones first."""
        found: list[KeyOperation | Comparison] = list(self.operations)
        for part in found:
            if type(part) is Choice:
                found += (*part.conditions, *part.then, *part.otherwise)
        return found

    def needs(self) -> Iterable[Need]:
        needs: list[Need] = []
        for guard in self.guards:  # the lock may be that of an election
            needs += guard.needs() if guard.lock is None else [lock_need("read", guard.lock)]
        for part in self.parts():
            if isinstance(part, PutKey | AddToKey):
                needs.append(key_need("write", part.key))
            elif not isinstance(part, Choice):
                verb: Verb = "write" if type(part) is DeleteKeys else "read"
                needs.append(key_need(verb, part.span.prefix()))
        return dict.fromkeys(needs)

    def used_sessions(self) -> Iterable[tuple[int, Verb]]:
        for guard in self.guards:
            yield from guard.used_sessions()
        for part in self.parts():
            if type(part) is PutKey and part.session:
                yield part.session, "admin"


class CompactKeys(Command, frozen=True, tag="key.compact"):
    """Command to hide the versions below one from etcd's clients. It deletes nothing.

    Errors: unknown-version, revision-forgotten.
    """

    essential: ClassVar[bool] = True
    version: int

    def needs(self) -> Iterable[Need]:
        return (Need("admin", "keys"),)


class KeysCommitted(Reply, frozen=True, tag="key.committed"):
    """Result of a commit. Each sequence is in the order of execution.

    Args:
        version: version of the store after the commit.
        counts: number of changed keys for each executed operation other than a choice.
        failed: for each executed choice, the number of its first condition that failed, from 1;
            0 if all held.
        sums: new value for each executed addition.
        more: a deletion stopped at its limit although further keys remain.
    """

    version: int
    counts: tuple[int, ...] = ()
    failed: tuple[int, ...] = ()
    sums: tuple[int, ...] = ()
    more: bool = False


def key_need(verb: Verb, prefix: bytes) -> Need:
    """Return the permission for a key or prefix. Rules are text, so only its valid start counts."""
    return Need(verb, "keys", text_start(prefix))


def text_start(key: bytes) -> str:
    """Return the longest start of a key that is valid UTF-8."""
    try:
        return key.decode()
    except UnicodeDecodeError as error:
        return key[: error.start].decode()


_SENTENCES: refusals.Sentences = {
    "limit-reached:commit-bytes": (
        "one commit may compare, replace or delete values of {limit} bytes together; nothing was"
        " changed; split it, or delete with a limit"
    ),
    "limit-reached:commit-keys": (
        "one commit may compare or change {limit} keys; nothing was changed; split it, or delete"
        " with a limit"
    ),
    "not-a-counter:overflow": "the sum for key {key} exceeds 64 bits; nothing was changed",
    "not-a-counter:value": "the value of key {key} is not a whole number; put one first",
    "revision-forgotten:keys": "the keys are already compacted to version {oldest}",
    "unknown-key": "key {key} does not exist",
    "unknown-version:keys": "the keys have no version {version}; the latest is {current}",
}
refusals.explain(_SENTENCES)
