"""Runner for stories: scripted tests with log entries as input, and their results as text.

Unindented lines are input and indented lines are output. `# ` starts a comment. The inputs:

    at 1500                          set the cluster time (ms) of the following entries
    tick                             an entry without a command
    lock.acquire name=a owner=x      a command, by tag and fields (JSON or a bare word)
    n2/1#5<3 bob [k]: lock.acquire … the same from gateway n2, boot 1, seq 5, low 3, identity bob,
                                     with idempotency key k; each part is optional
                                     (default: n1/1, the next seq, no key)
    again                            repeat the last command with the same request id
    show lock a | election e | slot n s | ring r [V] | transaction 1 | session 1 | simple K
    show alarms
    show answers | keys              the stored replies of gateways, or of idempotency keys
    check a 3                        whether token 3 holds lock a
    lookup r key [n]                 the members for a key
    page locks [prefix]              the names in a listing
    fault lock.acquire | due session make the next such handler fail after it has run
    watch 7 locks/                   the events under a prefix since revision 7
    state                            everything that clients can list, the next deadline, and the
                                     number of rows in each table, which reveals a leak

The lock of election e is written election:e.

The output is `= reply` or `= refused slug status fields`, followed by `! event` lines. It omits
fields that are empty or have their default, so a new optional field changes no story.
"""

import json
import re
from collections.abc import Callable, Iterator
from typing import Any, get_args

import msgspec
from msgspec.structs import FieldInfo

from raftcoord.commands import (
    LEVELS,
    AnyCommand,
    Envelope,
    Replayed,
    Reply,
    decode_reply,
    encode,
    encode_reply,
    keyed,
)
from raftcoord.commands.locks import ELECTION_PREFIX
from raftcoord.errors import RaftcoordError
from raftcoord.machine import Applied, Machine, shown
from raftcoord.machine.events import AlarmRaised, LockGranted, WaitEnded
from raftcoord.machine.requests.idempotency import KeyRecord
from raftcoord.machine.sessions import Session
from raftcoord.machine.store.tables import LEVEL
from raftcoord.machine.transactions import listing
from raftcoord.shared.incremental import as_incremental, finish

TERM = 1
SHOWN = "election:"

_FROM = re.compile(
    r"^(?:(?P<gateway>\w+)/(?P<boot>\d+))?(?:#(?P<seq>\d+))?(?:<(?P<low>\d+))?"
    r"(?:\s*(?P<identity>\w+))?(?:\s*\[(?P<key>[^\]]+)\])?:\s+(?P<rest>.*)$"
)
_FIELD = re.compile(r'(\w+)=((?:"(?:[^"\\]|\\.)*"|\{[^ ]*\}|\[[^ ]*\]|[^ ]+))')


class Story:
    """Machine at the newest feature level, and the log applied to it."""

    def __init__(self, *, restoring: bool = False) -> None:
        self.machine = Machine()
        self.machine._store.counters[LEVEL] = LEVELS.highest
        self.log: list[tuple[int, int, int, bytes]] = []
        self._restoring = restoring
        self._time = 0
        self._seqs: dict[tuple[str, int], int] = {}
        self._last = b""

    def run(self, text: str) -> str:
        """Return the story with its actual output."""
        lines: list[str] = []
        for line in text.splitlines():
            if line.startswith(" "):
                continue
            lines.append(line)
            if line and not line.startswith("# "):
                lines.extend(
                    f"  {result.replace(ELECTION_PREFIX, SHOWN)}" for result in self.step(line)
                )
        return "\n".join(lines) + "\n"

    def step(self, line: str) -> Iterator[str]:
        """Yield the output of one line."""
        word, _, rest = line.partition(" ")
        special: dict[str, Callable[[list[str]], Iterator[str]]] = {
            "at": self._at,
            "tick": self._tick,
            "again": self._again,
            "show": self._show,
            "check": self._check,
            "lookup": self._lookup,
            "page": self._page,
            "fault": self._fault,
            "watch": self._watch,
            "state": self._state,
        }
        if word in special:
            yield from special[word](rest.split())
        else:
            yield from self._entry(self._payload(line))

    # Entries.

    def apply(self, payload: bytes) -> Applied:
        """Apply the next entry."""
        entry = (len(self.log) + 1, TERM, self._time, payload)
        self.log.append(entry)
        if self._restoring:
            self.machine.restore(list(self.machine.pack()))
        applied = self.machine.apply(*entry)
        if isinstance(applied.reply, RaftcoordError):  # the fields must determine the message
            assert decode_reply(encode_reply(applied.reply)) == applied.reply
        return applied

    def _entry(self, payload: bytes) -> Iterator[str]:
        self._last = payload
        applied = self.apply(payload)
        if applied.reply is not None:
            yield f"= {reply_text(applied.reply)}"
        for kind, key, data in applied.events:
            yield f"! {kind} {key}{event_text(data)}"

    def _payload(self, line: str) -> bytes:
        match = _FROM.match(line)
        parts = match.groupdict() if match else {"rest": line}
        gateway, boot = parts.get("gateway") or "n1", int(parts.get("boot") or 1)
        seq = int(parts.get("seq") or self._seqs.get((gateway, boot), 0) + 1)
        self._seqs[gateway, boot] = max(seq, self._seqs.get((gateway, boot), 0))
        tag, _, fields = parts["rest"].partition(" ")
        command: dict[str, Any] = {"type": tag}
        for name, value in _FIELD.findall(fields):
            command[name] = _value(value)
        envelope = {
            "gateway": gateway,
            "boot": boot,
            "seq": seq,
            "low": int(parts.get("low") or 1),
            "identity": parts.get("identity") or "",
            "command": command,
        }
        made = msgspec.convert(envelope, Envelope)
        made = msgspec.structs.replace(made, v=LEVELS.version(made.command, 1))
        if key := parts.get("key"):
            made = msgspec.structs.replace(made, key=keyed(key, made.command))
        return encode(made)

    def _at(self, words: list[str]) -> Iterator[str]:
        self._time = int(words[0])
        yield from ()

    def _tick(self, words: list[str]) -> Iterator[str]:
        yield from self._entry(b"")

    def _again(self, words: list[str]) -> Iterator[str]:
        yield from self._entry(self._last)

    # Reads.

    def _show(self, words: list[str]) -> Iterator[str]:
        kind, rest = words[0], words[1:]
        machine = self.machine
        reads: dict[str, Callable[[], Any]] = {
            "lock": lambda: machine.locks.get(rest[0]),
            "election": lambda: machine.elections.get(rest[0]),
            "slot": lambda: machine.once.get(*rest),
            "ring": lambda: machine.rings.get(rest[0], *map(int, rest[1:])),
            "transaction": lambda: machine.transactions.get(int(rest[0])),
            "session": lambda: session_text(machine.sessions.get(int(rest[0]))),
            "simple": lambda: machine.simple.state(rest[0]),
            "alarms": lambda: [
                f"entry {alarm.index}, {alarm.what}: {alarm.error}" for alarm in machine.alarms
            ],
            "answers": lambda: sorted(machine.dedup.replies.rows),
            "keys": lambda: [
                key_text(record) for _, record in machine.idempotency_keys.table.items()
            ],
        }
        yield from self._read(reads[kind])

    def _check(self, words: list[str]) -> Iterator[str]:
        yield from self._read(lambda: self.machine.locks.check(words[0], int(words[1])))

    def _lookup(self, words: list[str]) -> Iterator[str]:
        ring, key, count = words[0], words[1], int(words[2]) if len(words) > 2 else None
        yield from self._read(lambda: self.machine.rings.lookup(ring, (key,), count))

    def _page(self, words: list[str]) -> Iterator[str]:
        pages: dict[str, Callable[..., Any]] = {
            "locks": lambda prefix="": [view.name for view in self.machine.locks.page(prefix)],
            "elections": lambda prefix="": [it.name for it in self.machine.elections.page(prefix)],
            "slots": lambda name: [it.slot for it in self.machine.once.page(name)],
            "sessions": lambda: [session.id for session in self.machine.sessions.page()],
            "rings": self.machine.rings.page,
            "transactions": lambda state=None: [
                view.id for view in listing.page(self.machine.transactions, state)[0]
            ],
        }
        yield from self._read(lambda: pages[words[0]](*words[1:]))

    def _read(self, read: Callable[[], Any]) -> Iterator[str]:
        try:
            found = read()
        except RaftcoordError as error:
            yield f"= {reply_text(error)}"
            return
        for item in found if isinstance(found, list) else [found]:
            yield f"= {render(item)}"

    def _watch(self, words: list[str]) -> Iterator[str]:
        feed, since, prefix = self.machine.feed, int(words[0]), "".join(words[1:])
        if not feed.knows(since):
            yield f"= forgotten up to {feed.forgotten}"
        while groups := feed.after(since):
            for since, events in groups:
                for change in filter(None, map(shown, events)):
                    if change["path"].startswith(prefix):
                        data = render(change["data"])
                        yield f"= {since} {change['kind']} {change['path']} {data}"

    def _state(self, words: list[str]) -> Iterator[str]:
        machine = self.machine
        yield f"clock {machine.clock}, next deadline {machine.next_deadline()}"
        for session in machine.sessions.page():
            yield session_text(session)
        views = (
            *machine.locks.page(),
            *machine.elections.page(),
            *(view for _, view in machine.once.under("", 100)),
            *(machine.rings.get(name) for name, _ in machine.rings.page()),
            *listing.page(machine.transactions)[0],
        )
        yield from map(render, views)
        # Every request leaves a stored reply; `show answers` and `show keys` list those.
        rows = {
            table.name: len(table)
            for table in machine._tables()
            if len(table) and table.name not in ("answers", "gateways", "keys")
        }
        yield f"rows {render(dict(sorted(rows.items())))}"

    # Faults.

    def _fault(self, words: list[str]) -> Iterator[str]:
        machine = self.machine
        is_timer = words[0] == "due"
        if is_timer:
            handlers: dict[Any, Any] = machine._deadlines.timers
            key: Any = words[1]
        else:
            handlers = machine._handlers
            key = next(kind for kind in get_args(AnyCommand) if tag_of(kind) == words[0])
        handler = handlers[key]

        def fail(*arguments: Any) -> None:
            handlers[key] = handler
            finish(as_incremental((handler.expire if is_timer else handler)(*arguments)))
            raise ZeroDivisionError("a fault was injected")

        handlers[key] = handler._replace(expire=fail) if is_timer else fail
        # A restored machine would lose the injected fault.
        self._restoring = False
        yield from ()


def tag_of(kind: Any) -> str:
    """Return the tag of a command class."""
    return str(kind.__struct_config__.tag)


def _value(text: str) -> Any:
    if text.startswith(SHOWN):
        return text.replace(SHOWN, ELECTION_PREFIX)
    try:
        return json.loads(text)
    except ValueError:
        return text


def render(value: Any) -> str:
    """Format structs as `Name field=value`, omitting empty fields and defaults."""
    if isinstance(value, msgspec.Struct):
        fields = [
            f"{field.name}={render(item)}"
            for field in msgspec.structs.fields(value)
            if not _is_omitted(item := getattr(value, field.name), field)
        ]
        return f"({' '.join([type(value).__name__, *fields])})"
    if isinstance(value, tuple | list):
        return f"[{', '.join(map(render, value))}]"
    if isinstance(value, dict):
        return f"{{{', '.join(f'{key}: {render(item)}' for key, item in value.items())}}}"
    return str(value)


def _is_omitted(value: Any, field: FieldInfo) -> bool:
    has_factory = field.default_factory is not msgspec.NODEFAULT
    default = field.default_factory() if has_factory else field.default
    return value is False or value in (None, (), "", default)


def session_text(session: Session) -> str:
    """Format the fields of a session that the API shows."""
    identity = f" of {session.identity}" if session.identity else ""
    meta = f" meta={render(session.meta)}" if session.meta else ""
    return f"session {session.id}{identity} ttl={session.ttl} expires={session.expires}{meta}"


def key_text(record: KeyRecord) -> str:
    """Format the record of an idempotency key."""
    answer = reply_text(decode_reply(record.answer)) if record.answer else "waits"
    attempts = f" for {_names(record.attempts)}" if record.attempts else ""
    return f"{record.identity} [{record.name}] until {record.ends}{attempts}: {answer}".strip()


def reply_text(reply: Reply | RaftcoordError) -> str:
    """Format a reply or error on one line."""
    if isinstance(reply, Replayed):
        return f"replayed {reply_text(decode_reply(reply.answer))}"
    if isinstance(reply, RaftcoordError):
        fields = [f"{name}={_json(value)}" for name, value in reply.fields.items()]
        return " ".join(["refused", reply.slug, str(reply.status), *fields])
    return render(reply)[1:-1]


def event_text(data: Any) -> str:
    """Format the data of an event."""
    if isinstance(data, LockGranted):
        return f" token={data.reply.token} for {_names(data.requests)}"
    if isinstance(data, WaitEnded):
        return f" for {_names(data.requests)}: {reply_text(data.error)}"
    if isinstance(data, AlarmRaised):
        return f" index={data.index} error={data.error}"
    return f" {render(data)}"


def _names(requests: Any) -> str:
    return " ".join(f"{item.gateway}/{item.boot}#{item.seq}" for item in requests)


def _json(value: Any) -> str:
    return json.dumps(value, separators=(",", ":"))
