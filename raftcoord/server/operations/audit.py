"""Audit log: one JSON line for each change and each denied request.

A command is recorded when the node that accepted it applies the entry, so a client cannot evade the
audit by disconnecting. The HTTP layer records denied requests and the few operations that are not
commands.

Lines contain no secrets: no bodies, no queries, and only the public part of a credential, before
the dot.
"""

import re
import time
from collections.abc import Callable
from typing import Any, Final
from urllib.parse import unquote

import msgspec

from raftcoord.commands import (
    AdvanceClock,
    Command,
    KeepAlive,
    NoteCallbacks,
    Queued,
    RaiseLevel,
    Replayed,
    Reply,
)
from raftcoord.commands.access import (
    BeginAccess,
    Caller,
    DeleteCredential,
    DeleteIdentity,
    DeleteRole,
    PutCredential,
    PutIdentity,
    PutRole,
)
from raftcoord.errors import RaftcoordError
from raftcoord.machine.access.rights import needed
from raftcoord.machine.events import Event, RequestId
from raftcoord.machine.machine import Applied
from raftcoord.server.addresses import normal
from raftcoord.server.api.request import Request
from raftcoord.server.api.response import Response
from raftcoord.server.api.router import Route
from raftcoord.server.operations.audit_file import AuditFile
from raftcoord.server.operations.request_metrics import PendingRequest

_LEFT_OUT: Final = (AdvanceClock, RaiseLevel, NoteCallbacks, KeepAlive)
_REFUSED: Final = (401, 403)
_PUBLIC: Final = re.compile(r"(?i:bearer) +([0-9a-f]{16})\.[\w-]{43}")
_V1: Final = "/v1/"
_LONGEST: Final = 256
"""Maximum length of untrusted text in a line, in characters."""

_encode = msgspec.json.Encoder().encode


class Audit:
    """Producer of audit lines.

    Args:
        file: destination of the lines.
        reads: whether to record reads too.

    Attributes:
        gateway: this node's name in request ids; only its own requests are recorded.
        boot: this node's start counter in request ids.
        client_request_id: `Gateway.client_request_id`.
    """

    def __init__(self, file: AuditFile, *, reads: bool = False) -> None:
        self.file = file
        self._reads = reads
        self.gateway, self.boot = "", 0
        self.called: Callable[[int], str] = lambda seq: ""

    def applied(self, index: int, applied: Applied) -> None:
        """Record an applied command if this node accepted it, and any local waits that it ended."""
        envelope, reply = applied.envelope, applied.reply
        own = 0
        if envelope is not None and (envelope.gateway, envelope.boot) == (self.gateway, self.boot):
            own, command = envelope.seq, envelope.command
            if not isinstance(command, _LEFT_OUT):
                self._tell(
                    identity=envelope.identity or None,
                    credential=envelope.credential or None,
                    what=str(command.__struct_config__.tag),
                    resource=_touched(command, reply),
                    outcome=_outcome(reply),
                    revision=index,
                    **self._names(own),
                    key=None if envelope.key is None else envelope.key.name,
                )
        for event in applied.events:
            if event.kind in _ENDS:
                self._waited(index, event, own)

    def _waited(self, index: int, event: Event, own: int) -> None:
        """Record this node's waits that were ended by another command."""
        requests: tuple[RequestId, ...] = event.data.requests
        error = getattr(event.data, "error", None)
        for request in requests:
            if (request.gateway, request.boot) == (self.gateway, self.boot) and request.seq != own:
                self._tell(
                    what="lock.waited",
                    outcome=_outcome(error),
                    revision=index,
                    **self._names(request.seq),
                )

    def withheld(
        self, asked: PendingRequest, command: Command, caller: Caller, error: RaftcoordError
    ) -> None:
        """Record that an acquire's rejection was withheld because the caller has lost access."""
        self._tell(
            identity=caller.identity or None,
            credential=caller.credential or None,
            what=str(command.__struct_config__.tag),
            resource=_touched(command, error),
            outcome=error.slug,
            **({} if asked.submission is None else self._names(asked.submission.seq)),
        )

    def passed_over(self, revision: int) -> None:
        """Record a gap: entries that a snapshot skipped are not audited on this node."""
        self._tell(what="snapshot.installed", revision=revision)

    def _names(self, seq: int) -> dict[str, str]:
        """Return the id from `X-Request-Id` and, if different, the command's id in the Raft log."""
        command = f"{self.gateway}-{self.boot}-{seq}"
        called = self.called(seq)
        return {"request": called, "command": command} if called else {"request": command}

    def answered(
        self,
        route: Route,
        call: Request,
        answer: Response,
        name: Callable[[Request], str],
        *,
        read: bool,
    ) -> None:
        """Record a response if it must be audited and no log entry covers it.

        Args:
            name: returns the request's id.
            read: whether the request returns data without changing any.
        """
        refused = answer.status in _REFUSED and not call.judged
        if refused or (self._reads and read) or is_unlogged(route):
            slug = answer.value.get("type") if answer.problem else None
            self._tell(
                identity=call.caller.identity or None,
                credential=call.caller.credential or _shown(call),
                what=f"{route.method} {route.path}",
                resource=_asked(route, call, answer),
                outcome=slug or ("done" if answer.status < 400 else "unanswered"),
                revision=answer.revision or None,
                request=name(call),
                address=_address(call),
            )

    def _tell(self, **said: Any) -> None:
        now = time.time()
        moment = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(now))
        line = {"time": f"{moment}.{int(now % 1 * 1000):03}Z"}
        line.update({key: value for key, value in said.items() if value is not None})
        self.file.add(_encode(line))


_ENDS: Final = ("lock.granted", "lock.all-granted", "lock.wait-ended")


def is_unlogged(route: Route) -> bool:
    """Return whether the route changes the cluster without a command, or exports all data."""
    return route.path == "/v1/snapshot" or (
        route.method != "GET" and route.path.startswith("/v1/cluster/")
    )


def _outcome(reply: Reply | RaftcoordError | None) -> str:
    if isinstance(reply, RaftcoordError):
        return reply.slug
    if isinstance(reply, Queued):
        return "queued"
    return "replayed" if isinstance(reply, Replayed) else "done"


def _touched(command: Command, reply: Reply | RaftcoordError | None) -> list[str]:
    """Return the paths of the resources that a command affects, in the form used by watches."""
    named = [f"{kind}/{name}" for verb, kind, name in needed(command) if name and verb != "read"]
    if named:
        return named
    if isinstance(command, PutRole | DeleteRole):
        return [f"roles/{command.name}"]
    if isinstance(command, PutIdentity | DeleteIdentity):
        return [f"identities/{command.name}"]
    if isinstance(command, BeginAccess | PutCredential):
        return [f"identities/{command.identity}", f"credentials/{command.credential}"]
    if isinstance(command, DeleteCredential):
        return [f"credentials/{command.credential}"]
    kind = str(command.__struct_config__.tag).partition(".")[0]
    number = getattr(command, "id", None) or getattr(reply, "id", None)
    return [f"{kind}s" if number is None else f"{kind}s/{number}"]


def _asked(route: Route, call: Request, answer: Response) -> list[str] | None:
    """Return the resource path of a request that produced no command, if it names one."""
    if answer.problem and "resource" in answer.value:  # set by the simple protocol
        return [_plain(unquote(answer.value["resource"]).removeprefix(_V1))]
    kind = route.path.removeprefix(_V1).partition("/")[0]
    if not call.names:
        return None
    name = call.names[0]
    # Drop the secret in case a client sent a whole credential instead of its public part.
    return [_plain(f"{kind}/{name.partition('.')[0] if kind == 'credentials' else name}")]


def _shown(call: Request) -> str | None:
    """Return the public part of an unknown or revoked credential, if it is well formed."""
    found = _PUBLIC.fullmatch(call.request.headers.get("Authorization", ""))
    return None if found is None else found[1]


def _plain(text: str) -> str:
    return text[:_LONGEST].encode("utf-8", "replace").decode()


def _address(call: Request) -> str | None:
    transport = call.request.transport
    found = None if transport is None else transport.get_extra_info("peername")
    return normal(str(found[0])) if isinstance(found, tuple) else None
