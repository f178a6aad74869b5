"""Idempotency keys: a reference model, and the limits.

The model is a dict of keys and a second machine, which receives only the commands that the dict
lets through, without their keys. Both machines must have the same replies and state through
retries, cancels and restores.
"""

from dataclasses import dataclass, field
from typing import Any

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule
from msgspec import structs

from raftcoord.commands import (
    KEY_BUCKETS,
    AcquireLock,
    AnyCommand,
    BeginTransaction,
    CancelAcquire,
    CloseSession,
    Envelope,
    Granted,
    KeepAlive,
    LockBounds,
    OpenSession,
    Queued,
    RaiseLevel,
    RefreshLock,
    ReleaseLock,
    Replayed,
    Reply,
    SessionBounds,
    bounds,
    decode_reply,
    encode,
    keyed,
)
from raftcoord.errors import GrantOver, KeyReused, LimitReached, RaftcoordError
from raftcoord.machine import Applied, Machine, execution
from raftcoord.machine.requests.idempotency import BUCKET, ROUNDING, UNTRACKED
from tests.machine.helpers import check_indexes, copy_of, packed

MAX_KEYS = 4
COMMANDS: tuple[AnyCommand, ...] = (
    OpenSession(3_000),
    OpenSession(50_000, {"a": 1, "b": 2}),
    AcquireLock("a", "x", ttl=4_000),
    AcquireLock("a", "x", ttl=4_000, wait=3_000),
    AcquireLock("a", "y", ttl=900_000, wait=50_000),
    AcquireLock("a", "z", session=1, wait=9_000),
    AcquireLock("b", "x", session=1),
    ReleaseLock("a", "x", 1),
    ReleaseLock("a", "x", 2),
    ReleaseLock("a", "y", 2),
    RefreshLock("a", "x", 1),
    RefreshLock("a", "x", 2, ttl=9_000),
    BeginTransaction(("p",), 5_000),
    CloseSession(1),
)
RAISE_LEVEL = Envelope("", 0, 0, 0, "", RaiseLevel(KEY_BUCKETS))
Sent = tuple[str, int, str, AnyCommand]
"""Gateway, number, identity and command."""


@dataclass
class KeyModel:
    """Model of a key. `attempts` has the (gateway, seq) of requests that await or have the
    grant."""

    command: AnyCommand
    reply: Reply | None
    until: int
    attempts: set[tuple[str, int]]
    gone: list[Sent] = field(default_factory=list)


class KeysAgainstModel(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self.machine, self.reference = Machine(), Machine()
        self.keys: dict[tuple[str, str], KeyModel] = {}
        self.past: list[KeyModel] = []
        self.sent: list[Sent] = []
        self.time = 0
        self.seqs = {"n1": 0, "n2": 0, "n3": 0}
        self.original_limit, bounds.IDEMPOTENCY_KEYS = bounds.IDEMPOTENCY_KEYS, MAX_KEYS  # type: ignore[misc]

    def teardown(self) -> None:
        bounds.IDEMPOTENCY_KEYS = self.original_limit  # type: ignore[misc]

    # Both machines.

    def apply(self, machine: Machine, envelope: Envelope | None) -> Applied:
        payload = b"" if envelope is None else encode(envelope)
        return machine.apply(machine.applied + 1, 1, self.time, payload)

    def tick(self) -> None:
        self.apply(self.machine, None)
        self.note(self.apply(self.reference, None))
        for key, model in list(self.keys.items()):
            if model.until <= self.time:
                assert model.reply is not None, "an event ends a wait"
                self.past.append(self.keys.pop(key))  # its grant may outlive it

    def execute(self, envelope: Envelope) -> Reply | RaftcoordError:
        """Execute the command on the reference machine."""
        applied = self.apply(self.reference, structs.replace(envelope, key=None))
        self.note(applied)
        assert applied.reply is not None
        return applied.reply

    def note(self, applied: Applied) -> None:
        """Store the grant of each finished wait under its key, or free the key if the wait
        failed."""
        for kind, _, data in applied.events:
            if kind not in ("lock.granted", "lock.wait-ended"):
                continue
            for request in data.requests:
                for key, model in list(self.keys.items()):
                    if (request.gateway, request.seq) not in model.attempts or model.reply:
                        continue
                    if kind == "lock.granted":
                        model.reply, model.until = (
                            data.reply,
                            self.time + bounds.IDEMPOTENCY_RETENTION,
                        )
                    else:
                        model.attempts.remove((request.gateway, request.seq))
                        if not model.attempts:
                            del self.keys[key]

    # Actions.

    @rule(
        gateway=st.sampled_from(("n1", "n2", "n3")),
        identity=st.sampled_from(("", "", "eve")),
        name=st.sampled_from(("k1", "k2", "k3", "k4", "k5", None)),
        command=st.sampled_from(COMMANDS),
        usual=st.booleans(),
    )
    def send(
        self, gateway: str, identity: str, name: str | None, command: AnyCommand, usual: bool
    ) -> None:
        known = self.keys.get((identity, name or ""))
        if usual and known is not None:
            command = known.command
        self.tick()
        self.seqs[gateway] += 1
        seq = self.seqs[gateway]
        key = None if name is None else keyed(name, command)
        envelope = Envelope(gateway, 1, seq, 1, identity, command, key=key)
        expected = self.expected(envelope, (identity, name) if name else None)
        reply = self.apply(self.machine, envelope).reply
        assert reply == expected
        self.sent.append((gateway, seq, identity, command))

    def expected(self, envelope: Envelope, key: tuple[str, str] | None) -> Any:
        if key is None:
            return self.execute(envelope)
        known, attempt = self.keys.get(key), (envelope.gateway, envelope.seq)
        if known is None:
            return self.first(envelope, key, attempt)
        if known.command != envelope.command:
            return _Refusal(KeyReused)
        if known.reply is not None:
            return self.again(known, attempt)
        left = structs.replace(envelope.command, wait=known.until - self.time)
        joined = self.execute(structs.replace(envelope, command=left))
        if isinstance(joined, RaftcoordError):
            return joined
        known.attempts.add(attempt)
        return _Replay(joined)

    def first(self, envelope: Envelope, key: tuple[str, str], attempt: tuple[str, int]) -> Any:
        uncollected = [
            kept.identity
            for _, kept in self.machine.idempotency_keys.table.items()
            if kept.ends <= self.time
        ]
        if [*uncollected, *(identity for identity, _ in self.keys)].count(key[0]) >= MAX_KEYS:
            return _Refusal(LimitReached)
        reply = self.execute(envelope)
        if isinstance(reply, RaftcoordError):
            return reply
        waits = isinstance(reply, Queued)
        ends = reply.ends_in if isinstance(reply, Queued) else bounds.IDEMPOTENCY_RETENTION
        attempts = {attempt} if isinstance(reply, Queued | Granted) else set()
        self.keys[key] = KeyModel(
            envelope.command, None if waits else reply, self.time + ends, attempts
        )
        return reply

    def again(self, known: KeyModel, attempt: tuple[str, int]) -> Any:
        reply = known.reply
        if hasattr(reply, "token") and hasattr(reply, "expires_in"):
            holder = self.reference.locks.check(reply.name, reply.token)  # type: ignore[union-attr]
            if holder is None:
                return _Refusal(GrantOver)
            reply = structs.replace(reply, expires_in=holder.expires_in)  # type: ignore[type-var]
        if known.attempts:
            known.attempts.add(attempt)
        return _Replay(reply)

    @precondition(lambda self: self.sent)
    @rule(back=st.integers(0, 5))
    def cancel_request(self, back: int) -> None:
        """Cancel a request, as if its caller had disconnected."""
        self.tick()
        sent = self.sent.pop(max(0, len(self.sent) - 1 - back))
        if not isinstance(sent[3], AcquireLock):
            return
        self.apply(self.machine, self.cancel(sent))
        for known in [*self.keys.values(), *self.past]:
            if sent[:2] in known.attempts and self.lives(known.reply):
                known.attempts.remove(sent[:2])
                known.gone.append(sent)
                if not known.attempts:
                    self.keys = {key: one for key, one in self.keys.items() if one is not known}
                    for other in known.gone:
                        self.execute(self.cancel(other))
                return
        self.execute(self.cancel(sent))

    def lives(self, reply: Reply | None) -> bool:
        """Return whether the reply is a live grant."""
        return isinstance(reply, Granted) and bool(
            self.reference.locks.check(reply.name, reply.token)
        )

    def cancel(self, sent: Sent) -> Envelope:
        gateway, seq, identity, command = sent
        assert isinstance(command, AcquireLock)
        self.seqs["n1"] += 1
        cancel = CancelAcquire(command.name, command.owner, gateway, 1, seq, command.session)
        return Envelope("n1", 1, self.seqs["n1"], 1, identity, cancel)

    @rule(milliseconds=st.sampled_from((1, 1_000, 3_000, 20_000, 300_000, 600_000)))
    def wait(self, milliseconds: int) -> None:
        self.time += milliseconds
        self.tick()

    @rule()
    def raise_level(self) -> None:
        for machine in (self.machine, self.reference):
            self.apply(machine, RAISE_LEVEL)

    @rule()
    def restore(self) -> None:
        copy = Machine()
        copy.restore(self.machine.pack())
        assert packed(copy) == packed(self.machine)
        self.machine = copy

    # Invariants.

    @invariant()
    def states_match(self) -> None:
        one, other = self.machine, self.reference
        assert one.locks.page() == other.locks.page()
        for table in ("sessions", "transactions"):
            assert getattr(one, table).table.rows == getattr(other, table).table.rows
        assert not one.alarms

    @invariant()
    def the_keys_are_those_of_the_model(self) -> None:
        keys = self.machine.idempotency_keys
        found = {
            (kept.identity, kept.name): bool(kept.answer)
            for _, kept in keys.table.items()
            if self.machine.level < KEY_BUCKETS or kept.ends > self.time
        }
        assert all(kept.ends > self.time - ROUNDING for _, kept in keys.table.items())
        assert found == {key: model.reply is not None for key, model in self.keys.items()}
        check_indexes(self.machine)


class _Refusal:
    """Matcher for any error of one class."""

    def __init__(self, kind: type[RaftcoordError]) -> None:
        self._kind = kind

    def __eq__(self, other: object) -> bool:
        return type(other) is self._kind

    __hash__ = None  # type: ignore[assignment]


class _Replay:
    """Matcher for a replay of one reply."""

    def __init__(self, reply: Any) -> None:
        self._reply = reply

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Replayed) and decode_reply(other.answer) == self._reply

    def __repr__(self) -> str:
        return f"again {self._reply}"

    __hash__ = None  # type: ignore[assignment]


KeysAgainstModel.TestCase.settings = settings(
    max_examples=40, stateful_step_count=40, deadline=None
)
test_keys_against_a_plain_model = pytest.mark.slow(KeysAgainstModel.TestCase)


def test_the_model_knows_a_grant_that_outlives_its_key() -> None:
    state = KeysAgainstModel()
    acquire = AcquireLock("a", "y", ttl=900_000, wait=50_000)
    for _ in range(2):
        state.send(command=acquire, gateway="n1", identity="", name="k1", usual=False)
    state.cancel_request(back=1)
    state.wait(milliseconds=600_000)
    state.cancel_request(back=0)
    state.states_match()
    assert state.machine.locks.page() == []
    state.teardown()


def send_keyed(machine: Machine, seq: int, command: AnyCommand, name: str, time: int = 0) -> Any:
    """Send a command with a key from gateway n1, and return its reply."""
    envelope = Envelope("n1", 1, seq, 1, "", command, key=keyed(name, command))
    return machine.apply(machine.applied + 1, 1, time, encode(envelope)).reply


def apply_at(machine: Machine, time: int, envelope: Envelope | None = None) -> list[str]:
    """Apply an entry, and return the names of the keys in the table."""
    machine.apply(machine.applied + 1, 1, time, b"" if envelope is None else encode(envelope))
    check_indexes(machine)
    assert not machine.alarms
    return [record.name for _, record in machine.idempotency_keys.table.items()]


def with_buckets() -> Machine:
    machine = Machine()
    apply_at(machine, 0, RAISE_LEVEL)
    return machine


UNTIMED = KeepAlive((7,))
"""A command that succeeds and arms no deadline."""
LASTING = OpenSession(SessionBounds.SESSION_TTL)


def test_one_expiry_collects_one_bucket(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(execution, "EXPIRIES_PER_ENTRY", 1)
    machine = with_buckets()
    for seq in range(1, 3 * BUCKET):
        send_keyed(machine, seq, UNTIMED, f"k{seq}", time=seq)
    machine = copy_of(machine)
    left = [len(apply_at(machine, bounds.IDEMPOTENCY_RETENTION + ROUNDING)) for _ in range(3)]
    assert left == [2 * BUCKET, BUCKET, 0]
    assert machine.next_deadline() > bounds.GATEWAY_MEMORY


def test_keys_of_one_bucket_expire_at_their_own_times() -> None:
    machine = with_buckets()
    send_keyed(machine, 1, LASTING, "early", time=1)
    send_keyed(machine, 2, LASTING, "late", time=5_001)
    assert apply_at(machine, bounds.IDEMPOTENCY_RETENTION + 1_000) == ["late"]
    assert isinstance(
        send_keyed(machine, 3, LASTING, "late", bounds.IDEMPOTENCY_RETENTION + 5_000), Replayed
    )
    assert apply_at(machine, bounds.IDEMPOTENCY_RETENTION + 6_000) == []


def test_expired_key_is_unused_before_its_bucket_is_collected() -> None:
    machine = with_buckets()
    assert send_keyed(machine, 1, LASTING, "k", time=1).id == 1
    assert apply_at(machine, bounds.IDEMPOTENCY_RETENTION + 1) == ["k"]
    assert send_keyed(machine, 2, LASTING, "k", bounds.IDEMPOTENCY_RETENTION + 1).id == 2
    assert apply_at(machine, bounds.IDEMPOTENCY_RETENTION + ROUNDING) == ["k"]


def test_waiting_key_outlasts_its_bucket_and_expires_after_its_grant() -> None:
    machine = with_buckets()
    send_keyed(machine, 1, AcquireLock("a", "x", ttl=700_000), "holder")
    send_keyed(machine, 2, AcquireLock("a", "y", ttl=1_000, wait=800_000), "waiter")
    assert apply_at(machine, bounds.IDEMPOTENCY_RETENTION) == ["waiter"]
    apply_at(machine, 700_000)
    assert apply_at(machine, 700_000 + bounds.IDEMPOTENCY_RETENTION - 1) == ["waiter"]
    assert apply_at(machine, 700_000 + bounds.IDEMPOTENCY_RETENTION) == []


def test_key_from_a_lower_level_is_replayed_and_expires() -> None:
    machine = Machine()
    send_keyed(machine, 1, LASTING, "old", time=1)
    apply_at(machine, 2, RAISE_LEVEL)
    send_keyed(machine, 2, LASTING, "new", time=3)
    assert isinstance(
        send_keyed(machine, 3, LASTING, "old", bounds.IDEMPOTENCY_RETENTION), Replayed
    )
    assert apply_at(machine, bounds.IDEMPOTENCY_RETENTION + 3) == ["new"]
    assert apply_at(machine, bounds.IDEMPOTENCY_RETENTION + ROUNDING) == []


def test_identity_and_name_do_not_run_together() -> None:
    machine = Machine()
    for seq, (identity, name) in enumerate([("a", "bc"), ("ab", "c")], 1):
        apply_at(machine, 0, Envelope("n1", 1, seq, 1, identity, LASTING, key=keyed(name, LASTING)))
    assert len(machine.sessions.table) == 2


def test_oversized_reply_rolls_back_the_command(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bounds, "IDEMPOTENCY_REPLY_BYTES", 80)
    machine = Machine()
    assert isinstance(send_keyed(machine, 1, AcquireLock("a", "w", ttl=9), "k"), Granted)
    refused = send_keyed(machine, 2, AcquireLock("b" * 80, "w", ttl=9), "k2")
    assert isinstance(refused, LimitReached)
    assert (refused.fields["reason"], refused.fields["limit"]) == ("answer-size", 80)
    assert [lock.name for lock in machine.locks.page()] == ["a"]
    assert not machine.alarms
    check_indexes(machine)


def test_all_keys_together_have_a_bound_in_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bounds, "IDEMPOTENCY_BYTES", 5_000)
    machine = Machine()
    replies = [send_keyed(machine, seq, OpenSession(2_000), f"k{seq}") for seq in range(1, 9)]
    kinds = [type(reply) for reply in replies]
    assert kinds[-1] is LimitReached
    assert kinds == sorted(kinds, key=lambda kind: kind is LimitReached)
    assert replies[-1].fields["limit"] == 5_000
    assert isinstance(send_keyed(machine, 9, OpenSession(2_000), "k1"), Replayed)


def test_grant_with_too_many_attempts_cannot_be_cancelled() -> None:
    machine, command = Machine(), AcquireLock("a", "w", ttl=9_000)
    count = LockBounds.JOINED_REQUESTS + 2
    for seq in range(1, count + 1):
        send_keyed(machine, seq, command, "k")
    assert machine.locks.grants.table[1].requests == (UNTRACKED,)
    for seq in range(1, count + 1):
        cancel = Envelope("n1", 1, count + seq, 1, "", CancelAcquire("a", "w", "n1", 1, seq))
        machine.apply(machine.applied + 1, 1, 0, encode(cancel))
    assert machine.locks.check("a", 1) is not None
    assert isinstance(send_keyed(machine, 3 * count, command, "k"), Replayed)
    check_indexes(machine)


def test_command_digest_ignores_order_and_defaults() -> None:
    model = keyed("k", OpenSession(2_000, {"a": 1, "b": {"c": 1, "d": 2}}))
    assert keyed("k", OpenSession(2_000, {"b": {"d": 2, "c": 1}, "a": 1})) == model
    assert keyed("k", OpenSession(2_000, {"a": 1, "b": {"c": 1}})) != model
    # Fields at their default do not affect the digest.
    assert keyed("k", AcquireLock("a", "w", ttl=1)) == keyed("k", AcquireLock("a", "w", None, 1, 0))
    assert keyed("k", ReleaseLock("a", "w", 1)) != keyed("k", RefreshLock("a", "w", 1))


def test_absent_key_is_not_encoded() -> None:
    envelope = Envelope("n1", 1, 1, 1, "", OpenSession(2_000))
    assert b"key" not in encode(envelope)
