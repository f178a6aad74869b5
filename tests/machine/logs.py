"""Generator of random logs, with mostly valid commands and some invalid ones.

It uses few names so that commands collide, and many retries, late duplicates, cancels and clock
steps near deadlines, because those expose bugs.
"""

from random import Random
from typing import Literal, get_args

from msgspec.structs import replace

from raftcoord.commands import (
    KEY_STORE,
    LEVELS,
    AcknowledgeRing,
    AcknowledgeTransaction,
    AcquireLock,
    AcquireLocks,
    AddToKey,
    AdvanceClock,
    AnyCommand,
    BeginTransaction,
    CallbackNote,
    CancelAcquire,
    CancelWait,
    Choice,
    ClaimSlot,
    CloseSession,
    CommitKeys,
    CommitTransaction,
    CompactKeys,
    Comparison,
    DeleteKeys,
    DeleteRing,
    Envelope,
    ForceRelease,
    ForgetTransaction,
    Guard,
    JoinRing,
    KeepAlive,
    KeyOperation,
    LeaveRing,
    NoteCallbacks,
    OpenSession,
    Part,
    ProclaimValue,
    PutKey,
    PutRing,
    RaiseLevel,
    ReadKeys,
    RefreshLock,
    ReleaseLock,
    ReleaseLocks,
    RetryCallbacks,
    RollbackTransaction,
    SimpleCommit,
    SimpleLock,
    SimplePrepare,
    SimpleRollback,
    SimpleUnlock,
    Span,
    VoteTransaction,
    encode,
    encode_batch,
    encode_part,
)
from raftcoord.commands.keys import KeyField, Relation
from raftcoord.commands.locks import ELECTION_PREFIX, candidacy
from raftcoord.machine import Machine

NAMES = ("a", "b", "c/1", "ü")
SHARED = ("shared", "semaphore")
MODES: tuple[Literal["shared", "exclusive"], ...] = ("shared", "shared", "exclusive")
OWNERS = ("w1", "w2", "w3")
VALUES = ("v1", "v2")
GATEWAYS = ("n1", "n2")
MEMBERS = ("m1", "m2", "m3")
KEYS = (b"a", b"a/1", b"a/2", b"a/\xff", b"a0", b"b", b"\xff")
KEY_VALUES = (b"", b"text", b"7", b"-2", b"%d" % (2**63 - 2))
STEPS = {0: 60, 1: 10, 50: 12, 300: 8, 1_000: 5, 3_000: 2, 30_000: 1, 700_000: 1}

Entry = tuple[int, int, int, bytes]


class LogMaker:
    """Generator of entries that fit the current state of a machine."""

    def __init__(self, random: Random, machine: Machine) -> None:
        self._random = random
        self._machine = machine
        self._index = 0
        self._time = 0
        self._seqs = dict.fromkeys(GATEWAYS, 0)
        self._boots = dict.fromkeys(GATEWAYS, 1)
        self._sent: list[Envelope] = []
        self._batches: list[bytes] = []

    def entry(self) -> Entry:
        """Return the next entry. Apply it before generating another."""
        random = self._random
        self._index += 1
        self._time += random.choices(list(STEPS), list(STEPS.values()))[0]
        chance = random.randrange(100)
        if chance < 5:
            payload = b""
        elif chance < 15 and self._sent:
            payload = encode(random.choice(self._sent[-20:]))
        else:
            payload = encode(self._envelope())
        return self._index, 1, self._time, payload

    def raised(self, level: int = LEVELS.highest) -> Entry:
        """Return an entry that raises the feature level."""
        self._index += 1
        return self._index, 1, self._time, encode(Envelope("", 0, 0, 0, "", RaiseLevel(level)))

    def batch(self, *, repeats: bool = True) -> tuple[Entry, list[Envelope]]:
        """Return the next entry as a batch, and its commands as separate envelopes.

        Args:
            repeats: sometimes return a duplicate of an earlier batch.
        """
        random = self._random
        self._index += 1
        self._time += random.choices(list(STEPS), list(STEPS.values()))[0]
        if repeats and self._batches and random.randrange(12) == 0:
            return (self._index, 1, self._time, random.choice(self._batches[-3:])), []
        gateway = random.choice(GATEWAYS)
        commands = [self._command() for _ in range(random.randint(1, 12))]
        commands = [one for one in commands if not isinstance(one, AdvanceClock)] or [
            OpenSession(3_000)
        ]
        commands.sort(key=lambda command: not command.priority)
        seq, boot = self._seqs[gateway], self._boots[gateway]
        # Skip a number: some cancels name the one after an acquire, which must not be a batch's.
        self._seqs[gateway] = number = seq + len(commands) + 2
        low = max(1, seq - 20)
        identity = random.choice(("", "", "", "eve"))
        alone = [
            Envelope(gateway, boot, seq + at, low, identity, command)
            for at, command in enumerate(commands, 1)
        ]
        parts = [encode_part(Part(one.seq, one.command, one.identity)) for one in alone]  # type: ignore[arg-type]
        self._sent += alone
        self._batches.append(encode_batch(gateway, boot, number, low, parts))
        return (self._index, 1, self._time, self._batches[-1]), alone

    def _envelope(self) -> Envelope:
        random = self._random
        gateway = random.choice(GATEWAYS)
        if random.randrange(100) == 0:
            self._boots[gateway] += 1
            self._seqs[gateway] = 0
        self._seqs[gateway] += 1
        seq = self._seqs[gateway]
        low = max(1, seq - random.choice((5, 20)))
        identity = random.choice(("", "", "", "eve"))
        boot = self._boots[gateway]
        command = self._command()
        if isinstance(command, AdvanceClock):  # no request id: it may be executed twice
            return Envelope(gateway, boot, 0, 0, "", command)
        envelope = Envelope(gateway, boot, seq, low, identity, command)
        self._sent.append(envelope)
        return envelope

    def _command(self) -> AnyCommand:
        random = self._random
        kind = random.choices(
            (
                "session",
                "acquire",
                "held",
                "cancel",
                "election",
                "ring",
                "transaction",
                "simple",
                "clock",
                "keys",
            ),
            (12, 30, 18, 6, 8, 12, 14, 12, 2, 24 if self._machine.level >= KEY_STORE else 0),
        )[0]
        command: AnyCommand = getattr(self, f"_{kind}")()
        return command

    def _one_of(self, *commands: AnyCommand) -> AnyCommand:
        return self._random.choice(commands)

    def _some_session(self) -> int | None:
        random = self._random
        rows = list(self._machine.sessions.table.rows)
        if random.randrange(4) == 0 or not rows:
            return None if random.randrange(8) else 999
        return random.choice(rows)

    def _session(self) -> AnyCommand:
        session = self._some_session() or 1
        return self._one_of(
            OpenSession(self._random.choice((2_000, 5_000, 86_400_000)), {"é": [1, None, 2.5]}),
            OpenSession(3_000),
            KeepAlive((session, 1, "x", session + 1)),
            KeepAlive((session,)),
            CloseSession(session),
        )

    def _acquire(self) -> AnyCommand:
        random = self._random
        session = self._some_session()
        if random.randrange(5) == 0:
            return AcquireLocks(
                tuple(random.sample((*NAMES, "shared"), random.choice((1, 2, 3)))),
                random.choice(OWNERS),
                session,
                700 if session else 5_000,
                random.choice((0, 400, 1_000, 6_000)),
                mode=random.choice(MODES),
                delay=random.choice((0, 0, 0, 800)),
            )
        name = random.choice((*NAMES, *SHARED))
        command = AcquireLock(
            name,
            random.choice(OWNERS),
            session,
            random.choice((None, 700, 1_500)) if session else random.choice((900, 5_000)),
            random.choice((0, 400, 1_000, 6_000)),
            random.choice((None, {"k": "v"})),
            reentrant=random.randrange(5) == 0,
            delay=random.choice((0, 0, 0, 800)),
            hold_at_least=random.choice((0, 0, 0, 0, 1_200)),
            max_hold=random.choice((None, None, None, 2_000)),
        )
        if name == "semaphore" or random.randrange(40) == 0:
            limit = random.choice((3, 3, 3, 3, 3, 2))
            return replace(command, limit=limit, permits=random.choice((None, 1, 2, limit)))
        return replace(command, mode=random.choice(MODES)) if name in SHARED else command

    def _held(self) -> AnyCommand:
        """Return a release or refresh, usually of an existing grant."""
        random = self._random
        grants = self._machine.locks.grants.table
        name, owner, session, token = random.choice(NAMES), random.choice(OWNERS), None, 1
        if len(grants) and random.randrange(5):
            token = random.choice(list(grants.rows))
            grant = grants[token]
            name, owner, session = grant.name, grant.holder.owner, grant.holder.session
        return self._one_of(
            ReleaseLock(name, owner, token, session),
            ReleaseLock(name, owner, token, session),
            ReleaseLocks({name: token}, owner, session),
            RefreshLock(name, owner, token, session, random.choice((None, 300, 4_000))),
        )

    def _cancel(self) -> AnyCommand:
        random = self._random
        if random.randrange(4) == 0:
            name, owner = random.choice((*NAMES, *SHARED)), random.choice(OWNERS)
            return self._one_of(
                CancelWait(name, owner, self._some_session()),
                CancelWait(name, owner),
                ForceRelease(name),
            )
        kinds = AcquireLock | AcquireLocks
        acquires = [sent for sent in self._sent if isinstance(sent.command, kinds)]
        if not acquires:
            return CancelAcquire("a", "w1", "n1", 1, 50)
        sent = random.choice(acquires[-6:])
        command = sent.command
        assert isinstance(command, kinds)
        seq = sent.seq + random.choice((0, 0, 0, 1))
        name, *others = command.names if isinstance(command, AcquireLocks) else (command.name,)
        return CancelAcquire(
            name, command.owner, sent.gateway, sent.boot, seq, command.session, tuple(others)
        )

    def _election(self) -> AnyCommand:
        """Return a campaign, a proclamation by the current or last leader, or a slot claim."""
        random, terms = self._random, self._machine.elections.table.rows
        name = random.choice(NAMES[:2])
        if random.randrange(4) == 0:
            return ClaimSlot(name, random.choice(("1", "2")), random.choice(OWNERS), 5_000)
        if name in terms and random.randrange(2):
            term = terms[name].term
            return ProclaimValue(name, term.owner, term.token, {"n": self._index}, term.session)
        session, wait = self._some_session(), random.choice((0, 1_000))
        attached = candidacy(random.choice((None, 1)), random.choice((None, {"k": "v"})))
        ttl = random.choice((700, 3_000))
        return AcquireLock(
            ELECTION_PREFIX + name, random.choice(OWNERS), session, ttl, wait, attached
        )

    def _handover(self) -> AnyCommand:
        random, member, session = self._random, self._random.choice(MEMBERS), self._some_session()
        ring = self._machine.rings.table.get("h")
        version = 1 if ring is None else ring.version - random.choice((-1, 0, 0, 0, 1))
        return self._one_of(
            PutRing("h", random.choice((4, 4, 8)), random.choice((1, 2)), handoff=True),
            JoinRing("h", member, random.choice((1.0, 0.5)), session=session),
            JoinRing("h", member, session=session, state=random.choice(("active", "draining"))),
            LeaveRing("h", member),
            AcknowledgeRing("h", member, version, session or 1),
            AcknowledgeRing("h", member, version, session or 1),
            DeleteRing("h"),
        )

    def _ring(self) -> AnyCommand:
        if self._random.randrange(2):
            return self._handover()
        random = self._random
        name, member = random.choice(NAMES[:2]), random.choice(MEMBERS)
        return self._one_of(
            PutRing(name, random.choice((8, 128)), random.choice((1, 2))),
            JoinRing(name, member, random.choice((1.0, 0.5)), session=self._some_session()),
            JoinRing(name, member, 1.0, "10.0.0.1:1", {"z": 1}),
            LeaveRing(name, member),
            LeaveRing(name, member),
            DeleteRing(name) if random.randrange(4) == 0 else PutRing(name),
        )

    def _transaction(self) -> AnyCommand:
        random = self._random
        last = self._machine._store.counters.get("transaction", 0)
        number = max(0, last - random.choice((-1, 0, 0, 0, 1, 2)))
        name = random.choice(("p", "q"))
        return self._one_of(
            BeginTransaction(("p", "q"), random.choice((1_000, 9_000))),
            BeginTransaction(("p",), 3_000, "auto", self._some_session()),
            BeginTransaction(
                ("p", "q"),
                3_000,
                random.choice(("auto", "on_request")),
                self._some_session(),
                votes={"p": "commit", name: random.choice(("commit", "abort"))},
                retention=random.choice((None, 1_000)),
                guards=self._guards(),
                key=random.choice((None, "k1", "k2")),
                callbacks=random.choice(
                    ({}, {"p": "http://p/"}, {"p": "http://p/", "q": "http://q/"})
                ),
            ),
            VoteTransaction(number, {name: random.choice(("commit", "commit", "abort"))}),
            VoteTransaction(number, {"p": "commit", "q": "commit"}),
            CommitTransaction(number),
            RollbackTransaction(number),
            AcknowledgeTransaction(number, name),
            AcknowledgeTransaction(number, name, random.choice(("commit", "abort"))),
            ForgetTransaction(number),
            RetryCallbacks(number),
            NoteCallbacks((CallbackNote(number, name, random.randint(1, 9), 500, "é" * 300),)),
        )

    def _guards(self) -> tuple[Guard, ...]:
        """Return guards, most of which hold."""
        random, machine = self._random, self._machine
        guards = [Guard(session=number) for number in list(machine.sessions.table.rows)[:1]]
        guards += [Guard(ring=name, version=version) for name, version in machine.rings.page()[:1]]
        for token, grant in list(machine.locks.grants.table.items())[:2]:
            guards.append(Guard(lock=grant.name, token=token + (random.randrange(8) == 0)))
        return tuple(random.sample(guards, random.randint(0, len(guards))))

    def _simple(self) -> AnyCommand:
        random = self._random
        key, value = random.choice(NAMES[:2]), random.choice(VALUES)
        if random.randrange(3) == 0:
            key = "s"  # an uncontended lock
        return self._one_of(
            SimpleLock(key, random.choice((500, 4_000)), value),
            SimpleUnlock(key, value),
            SimplePrepare(key, random.choice((500, 4_000)), value),
            SimpleCommit(key, value),
            SimpleRollback(key, random.choice((None, value))),
        )

    def _keys(self) -> AnyCommand:
        random = self._random
        if random.randrange(20) == 0:
            return CompactKeys(self._machine.key_store.version + random.randint(-2, 1))
        guards = self._guards() if random.randrange(4) == 0 else ()
        return CommitKeys(self._key_operations(random.randint(1, 4), depth=2), guards)

    def _key_operations(self, count: int, depth: int) -> tuple[KeyOperation, ...]:
        """Return operations whose choices are nested at most `depth` levels deep."""
        return tuple(self._key_operation(depth) for _ in range(count))

    def _key_operation(self, depth: int) -> KeyOperation:
        random = self._random
        key, value, draw = random.choice(KEYS), random.choice(KEY_VALUES), random.randrange(20)
        ttl = random.choice((0, 0, 1, 300, 3_000))
        if draw < 4 and depth:
            conditions = tuple(self._comparison() for _ in range(random.randrange(3)))
            branches = (self._key_operations(random.randrange(3), depth - 1) for _ in range(2))
            return Choice(conditions, *branches)
        if draw < 13:
            session = random.choice((None, self._some_session())) or 0
            return PutKey(key, value, value[-1:].isdigit(), session, ttl)
        if draw < 16:
            return DeleteKeys(self._span(), random.choice((0, 0, 1, 3)))
        if draw < 18:
            return AddToKey(key, random.choice((1, 5, -9)), ttl)
        kept = PutKey(key, None, ttl=ttl), PutKey(key, value, keep_lifetime=True)
        return random.choice((*kept, ReadKeys(self._span())))

    def _span(self) -> Span:
        one, other = self._random.choices(KEYS, k=2)
        spans = Span.of_key(one), Span.of_prefix(one), Span(one, other), Span.of_prefix(b"")
        return self._random.choice(spans)

    def _comparison(self) -> Comparison:
        random, version = self._random, self._machine.key_store.version
        field = random.choice(get_args(KeyField))
        relation = random.choice(get_args(Relation))
        if field == "value":
            return Comparison(self._span(), field, relation, value=random.choice(KEY_VALUES))
        count = 1 if relation in "<>" else random.randrange(3)
        numbers = tuple(random.sample((0, 1, 2, version - 1, version), count))
        return Comparison(self._span(), field, relation, numbers)

    def _clock(self) -> AnyCommand:
        return AdvanceClock(self._random.choice((1, 1, 2)))


def make(seed: int, length: int) -> list[Entry]:
    """Return the log for a seed."""
    machine = Machine()
    maker = LogMaker(Random(seed), machine)
    entries = []
    for _ in range(length):
        entry = maker.entry()
        machine.apply(*entry)
        entries.append(entry)
    return entries
