"""Fast path for `GET /v1/locks/{name}`: reads of one turn share a barrier, a timer and a callback.

A request takes it if nothing about it is unusual. All others go to aiohttp, and so does a request
that turns out to be unusual before its response.
"""

import re

from raftcoord.errors import RaftcoordError
from raftcoord.server.api.response import VARY, Response, plain
from raftcoord.server.http.fast_writes import Connection, FastPath
from raftcoord.server.http.heads import END
from raftcoord.server.routes import locks

_LINE = re.compile(rb"GET (/v1/locks/([\w-][\w.~-]{0,255})) HTTP/1\.1\r\n")


class LockRead:
    """A read without a response yet. See `requests.Asked` for what reports need of it."""

    __slots__ = ("began", "connection", "data", "id", "name", "reads", "target")

    submission = wait = None
    waited = 0.0

    def __init__(
        self, reads: "LockReads", connection: Connection, line: re.Match[bytes], data: bytes
    ) -> None:
        self.reads = reads
        self.connection = connection
        self.target, self.name = line[1].decode(), line[2].decode()
        self.data = data
        self.id = ""
        self.began = reads.hot.requests.now()

    def line(self) -> tuple[str, str]:
        """Return its method and its target."""
        return "GET", self.target

    def over(self, *, read: bool) -> None:
        """Forget the request."""
        self.reads.hot.desk.ended()


class LockReads:
    """The reads of all connections."""

    def __init__(self, hot: FastPath) -> None:
        self.hot = hot
        self._front = hot.desk.front
        self._told = self._evaluate

    def take(self, connection: Connection, data: bytes) -> bool:
        """Begin to read if the data is one plain request; return False if it is not."""
        line = _LINE.match(data)
        if line is None or data.find(END) != len(data) - len(END):
            return False
        front, head = self._front, self.hot.heads.read(data[line.end() :])
        if not head.plain or head.length or head.typed or head.authorization is not None:
            return False
        if front.quotas or front.audit or front.traces or connection.certificate is not None:
            return False
        if front.machine.access.begun or not front.gateway.is_open or not connection.is_idle():
            return False
        read = LockRead(self, connection, line, data)
        try:
            front.gateway.reading.join(read, self._told)
        except RaftcoordError:
            return False  # aiohttp refuses it
        connection.begin(read)
        return True

    def _evaluate(self, reads: list[LockRead], outcome: int | RaftcoordError | None) -> None:
        """Read the state in the call that says that it is current, and respond after the turn."""
        front = self._front
        answers: list[tuple[LockRead, Response | None]] = []
        for read in reads:
            answer = None
            if isinstance(outcome, RaftcoordError):
                answer = self.hot.desk.failed(outcome, *read.line())
            elif outcome is not None and not front.machine.access.begun:
                try:
                    view = locks.view(front, front.machine.locks.get(read.name))
                    answer = Response(view, outcome)
                except Exception:  # noqa: BLE001  # the handler meets it too, and reports it
                    answer = None
            answers.append((read, answer))
        front.gateway.after_turn(lambda: self._respond(answers))

    def _respond(self, answers: list[tuple[LockRead, Response | None]]) -> None:
        for read, answer in answers:
            if not read.connection.waits_for(read):
                continue  # its end was or will be reported
            if answer is None:
                read.connection.hand_over(read, read.data)
            else:
                read.connection.write_answer(read, self._written(read, answer))

    def _written(self, read: LockRead, answer: Response) -> bytes:
        self.hot.requests.answered(locks.get_lock, answer, read)
        answer.headers += self.hot.desk.reports.header(read)
        if not answer.problem:
            answer.headers += VARY
        return plain(answer, answer.revision or self.hot.desk.revision())
