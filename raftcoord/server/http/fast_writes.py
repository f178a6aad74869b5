"""Acquires and releases on the fast path: see `hot`."""

import re
from collections.abc import Callable
from functools import partial
from typing import Any, Protocol

from raftcoord.commands import AcquireLock
from raftcoord.commands.access import NOBODY
from raftcoord.errors import RaftcoordError
from raftcoord.server.api import fields
from raftcoord.server.api.response import Response, plain
from raftcoord.server.api.router import decode
from raftcoord.server.context import AppContext, check_refusal, settled
from raftcoord.server.gateway.in_flight import AnswerGroup, Member, PlainGroup, Submission
from raftcoord.server.gateway.outcomes import CommandOutcome, GroupResult
from raftcoord.server.gateway.waiters import AcquireWait
from raftcoord.server.http.heads import Heads
from raftcoord.server.http.origins import Origins
from raftcoord.server.operations.request_log import RequestLog
from raftcoord.server.operations.request_metrics import RequestMetrics
from raftcoord.server.routes import locks

CHANGES = {action.encode(): change for action, change in locks.CHANGES.items()}


class Desk(Protocol):
    """What is needed of the door; it says what these are."""

    front: AppContext
    reports: RequestLog
    origins: Origins
    revision: Callable[[], int]

    def begun(self) -> None: ...
    def ended(self) -> None: ...
    def failed(self, error: Exception, method: str, target: str) -> Response: ...


class FastPath(Protocol):
    """What requests need of `hot.Hot`."""

    desk: Desk
    requests: RequestMetrics
    heads: Heads
    told: AnswerGroup

    def answer_soon(self, asked: list[Any], ended: CommandOutcome | GroupResult) -> None: ...


class Connection(Protocol):
    """What is needed of `hot.HotConnection`, which says what these are."""

    certificate: Any

    @property
    def network(self) -> str: ...
    def is_idle(self) -> bool: ...
    def begin(self, asked: Any) -> None: ...
    def waits_for(self, asked: Any) -> bool: ...
    def answer(self, asked: Any, ended: CommandOutcome) -> None: ...
    def write_answer(self, asked: Any, data: bytes) -> None: ...
    def write_success(self, asked: Any, data: bytes, time: float) -> None: ...
    def hand_over(self, asked: Any, data: bytes) -> None: ...


class LockChange:
    """The request of a connection that has no response yet; the next one uses the same object.

    Attributes:
        caller: who sent it, if the cluster wants to know.
        is_plain: whether its command may be sent and answered together with others.
        group, seq: what it was sent with as a plain command, and its number.
        submission, wait: its command, if it was sent by itself, and if that is an acquire.
        ended: its outcome, once there is one.
        id, began, waited: see `requests.Asked`.
    """

    __slots__ = (
        "began",
        "caller",
        "change",
        "command",
        "connection",
        "ended",
        "group",
        "head",
        "hot",
        "id",
        "is_plain",
        "seq",
        "submission",
        "wait",
    )

    waited = 0.0

    def __init__(self, hot: FastPath, connection: Connection) -> None:
        self.hot = hot
        self.connection = connection
        self.wait: AcquireWait | None = None
        self.submission: Submission | Member | None = None
        self.group: PlainGroup | None = None
        self.is_plain = False
        self.seq = 0

    def begin(self, line: re.Match[bytes]) -> "LockChange":
        """Become the next request of the connection."""
        self.head = line
        self.id = ""
        self.change = CHANGES[line[2]]
        self.began = self.hot.requests.now()
        self.command: Any = None
        self.caller = NOBODY
        self.ended: CommandOutcome | None = None
        return self

    def read(self, body: bytes) -> None:
        """Make it a command. Raises what a handler would."""
        name, change = name_in(self.head), self.change
        self.command = change.plain(name, body, False)
        self.is_plain = self.command is not None
        if not self.is_plain:
            self.command = change.command(name, change.body.decode(body, msgpack=False))

    def is_permitted(self, authorization: str | None) -> bool:
        """Whether it may go this way where callers are asked who they are."""
        front = self.hot.desk.front
        caller = front.auth.permitted(
            front.machine.access, authorization, self.connection.certificate, self.command
        )
        self.caller = caller or NOBODY
        return caller is not None

    def send(self, body: bytes) -> None:
        """Charge the caller's quota and submit the command. Raises what a handler would."""
        front = self.hot.desk.front
        if front.quotas is not None:
            caller = self.caller.identity or self.connection.network
            front.quotas.take(caller, vital=self.change is not locks.ACQUIRE)
        if self.command is None:
            self.read(body)
        gateway = front.gateway
        if self.is_plain:
            self.group = gateway.send_plain(self, self.hot.told)
            if self.group is not None:
                return
        told = partial(self.hot.answer_soon, [self])
        if isinstance(self.command, AcquireLock):
            self.wait = gateway.send_acquire(self.command, told, caller=self.caller)
            self.submission = self.wait.submission
        else:
            self.submission = gateway.send(self.command, told, caller=self.caller)

    def answer(self, ended: CommandOutcome) -> bytes:
        """Return the bytes of the response to this outcome."""
        if self.group is not None:
            self.submission = Member(self.group, self.seq)
        if isinstance(ended, RaftcoordError):
            return self.failed(ended)
        try:
            check_refusal(self.hot.desk.front, self, self.command, self.caller, ended)
            return self.written(settled(ended, self.change.answer))
        except Exception as bug:  # noqa: BLE001  # an answer, and no wedge
            return self.failed(bug)

    def failed(self, error: Exception) -> bytes:
        """What is written where it met an error, or a bug."""
        return self.written(self.hot.desk.failed(error, *self.line()))

    def line(self) -> tuple[str, str]:
        """Its method and its target."""
        method, target, _ = self.head[0].decode().split(" ")
        return method, target

    def written(self, answer: Response) -> bytes:
        """What is written for an answer."""
        self.hot.requests.answered(self.change.handler, answer, self)
        answer.headers += self.hot.desk.reports.header(self)
        return plain(answer, answer.revision or self.hot.desk.revision())

    def over(self, *, read: bool) -> None:
        """Forget the request: its response was written, or nobody reads it any more."""
        if not read:
            if self.wait is not None:
                self.hot.desk.front.gateway.acquires.abandon(self.wait)
            elif self.ended is not None:
                self.give_back()
        if read or self.ended is not None:
            self.group = None  # which refers to this: leave the collector nothing
        self.wait = self.submission = None
        self.hot.desk.ended()

    def give_back(self) -> None:
        """Release what a plain acquire got, now that it has an outcome that nobody reads."""
        if self.group is not None and self.change is locks.ACQUIRE and self.ended is not None:
            self.hot.desk.front.gateway.acquires.give_back(self, self.ended)


def name_in(line: re.Match[bytes]) -> str:
    """Return the lock's name in the line of a request. Raises Malformed."""
    name = line[1].decode()
    return fields.name("name", decode(name) if "%" in name else name)
