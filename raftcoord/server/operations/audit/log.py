"""Audit log: one JSON line for each change and each denied request.

A command is recorded when the node that accepted it applies the entry, so a client cannot evade the
audit by disconnecting. The HTTP layer records denied requests and the few operations that are not
commands.

Lines contain no secrets: of a body or query only the names of resources, and of a credential only
the public part, before the dot.
"""

import re
import time
from collections.abc import Callable, Iterable
from typing import Any, Final
from urllib.parse import unquote

import msgspec

from raftcoord.commands import (
    AdvanceClock,
    ClaimRun,
    Command,
    KeepAlive,
    Need,
    NoteCallbacks,
    Queued,
    RaiseLevel,
    Replayed,
    Reply,
    RunClaimed,
    RunStepped,
    SetBudget,
    StepRun,
    TransactionNeed,
)
from raftcoord.commands.access import (
    BeginAccess,
    DeleteCredential,
    DeleteIdentity,
    DeleteRole,
    PutCredential,
    PutIdentity,
    PutRole,
)
from raftcoord.errors import Forbidden, RaftcoordError, printable_json, redacted
from raftcoord.machine.events import Event, RequestId
from raftcoord.machine.machine import Applied
from raftcoord.server.addresses import normalize
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.response import Response
from raftcoord.server.handling.route import Route
from raftcoord.server.operations.audit.file import AuditFile

_NOT_AUDITED: Final = (AdvanceClock, RaiseLevel, NoteCallbacks, KeepAlive)
_REFUSED: Final = (401, 403)
_PUBLIC: Final = re.compile(r"(?i:bearer) +([0-9a-f]{16})\.[\w-]{43}")
_V1: Final = "/v1/"
_UNNAMED: Final = ("*", "cluster", "backups")
"""Kinds of permissions that apply to no resource path."""
_MAX_TEXT: Final = 256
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
        self.client_request_id: Callable[[int], str] = lambda seq: ""

    def applied(self, index: int, applied: Applied) -> None:
        """Record an applied command if this node accepted it, and any local waits that it ended."""
        envelope, reply = applied.envelope, applied.reply
        own = 0
        if envelope is not None and (envelope.gateway, envelope.boot) == (self.gateway, self.boot):
            own, command = envelope.seq, envelope.command
            if not isinstance(command, _NOT_AUDITED):
                self._record(
                    identity=envelope.identity or None,
                    credential=envelope.credential or None,
                    what=str(command.__struct_config__.tag),
                    resource=_command_resources(command, reply),
                    outcome=_outcome(reply),
                    revision=index,
                    **self._request_ids(own),
                    key=None if envelope.key is None else envelope.key.name,
                    **(msgspec.structs.asdict(command) if isinstance(command, SetBudget) else {}),
                )
        for event in applied.events:
            if event.kind in _WAIT_ENDING_EVENTS:
                self._record_waits(index, event, own)

    def _record_waits(self, index: int, event: Event, own: int) -> None:
        """Record this node's waits that were ended by another command."""
        requests: tuple[RequestId, ...] = event.data.requests
        error = getattr(event.data, "error", None)
        for request in requests:
            if (request.gateway, request.boot) == (self.gateway, self.boot) and request.seq != own:
                self._record(
                    what="lock.waited",
                    outcome=_outcome(error),
                    revision=index,
                    **self._request_ids(request.seq),
                )

    def withheld(self, request: Request, command: Command, error: RaftcoordError) -> None:
        """Record that an acquire's rejection was withheld because the caller has lost access."""
        self._record(
            identity=request.caller.identity or None,
            credential=request.caller.credential or None,
            what=str(command.__struct_config__.tag),
            resource=_command_resources(command, error),
            outcome=error.slug,
            **({} if request.sent is None else self._request_ids(request.sent.seq)),
        )

    def snapshot_installed(self, revision: int) -> None:
        """Record a gap: entries that a snapshot skipped are not audited on this node."""
        self._record(what="snapshot.installed", revision=revision)

    def _request_ids(self, seq: int) -> dict[str, str]:
        """Return the id from `X-Request-Id` and, if different, the command's id in the Raft log."""
        command = f"{self.gateway}-{self.boot}-{seq}"
        client_request_id = self.client_request_id(seq)
        return (
            {"request": client_request_id, "command": command}
            if client_request_id
            else {"request": command}
        )

    def answered(
        self, route: Route, request: Request, response: Response, name: Callable[[Request], str]
    ) -> None:
        """Record a response if it must be audited and no log entry covers it.

        Args:
            name: returns the request's id.
        """
        refused = response.status in _REFUSED and not request.submitted
        if refused or route.always_audited or (self._reads and route.is_read and not route.public):
            slug = response.value.get("type") if response.problem else None
            self._record(
                identity=request.caller.identity or None,
                credential=request.caller.credential or _public_credential(request),
                what=f"{route.method} {route.path}",
                resource=_request_resources(route, request, response),
                outcome=slug or ("done" if response.status < 400 else "unanswered"),
                revision=response.revision or None,
                request=name(request),
                address=normalize(request.address) or None,
            )

    def _record(self, **fields: Any) -> None:
        now = time.time()
        moment = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(now))
        line = {"time": f"{moment}.{int(now % 1 * 1000):03}Z"}
        line.update({key: value for key, value in fields.items() if value is not None})
        self.file.add(printable_json(redacted(_encode(line).decode())).encode())


_WAIT_ENDING_EVENTS: Final = ("lock.granted", "lock.all-granted", "lock.wait-ended")


def _outcome(reply: Reply | RaftcoordError | None) -> str:
    if isinstance(reply, RaftcoordError):
        return reply.slug
    if isinstance(reply, Queued):
        return "queued"
    return "replayed" if isinstance(reply, Replayed) else "done"


def _command_resources(command: Command, reply: Reply | RaftcoordError | None) -> list[str]:
    """Return the paths of the resources that a command affects, in the form used by watches."""
    if isinstance(command, ClaimRun | StepRun):
        return _run_resources(command, reply)
    is_denied = isinstance(reply, Forbidden)  # perhaps because of something that it only reads
    named = _paths(
        need for need in command.needs() if need.name and (is_denied or need.verb != "read")
    )
    if named:
        return named
    if isinstance(command, SetBudget):
        return ["budget"]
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


def _run_resources(command: ClaimRun | StepRun, reply: Reply | RaftcoordError | None) -> list[str]:
    """Return the paths of the runs that a command has changed or locked, and of their locks."""
    claimed = reply.next if isinstance(reply, RunStepped) else reply
    numbers = [command.id] if isinstance(command, StepRun) else []
    if isinstance(claimed, RunClaimed) and claimed.id:
        numbers.append(claimed.id)
    paths = [(f"transactions/{number}", f"locks/{command.prefix}{number}") for number in numbers]
    return [path for pair in paths for path in pair] or [f"locks/{command.prefix}"]


def _request_resources(route: Route, request: Request, response: Response) -> list[str] | None:
    """Return the resource paths of a request without a log entry; for a list, its prefix."""
    if response.problem and "resource" in response.value:  # set by the simple protocol
        return [_sanitized(unquote(response.value["resource"]).removeprefix(_V1))]
    if route.audit_name is not None and request.names:
        return [_sanitized(route.audit_name(request.names[0]))]
    needs = [route.need(request)] if request.command is None else request.command.needs()
    paths = _paths(need for need in needs if need is not None and need.kind not in _UNNAMED)
    return [_sanitized(path) for path in paths] or None


def _paths(needs: Iterable[Need]) -> list[str]:
    return list(dict.fromkeys(f"{need.kind}/{_name(need)}" for need in needs))


def _name(need: Need) -> str:
    return str(need.target or "") if isinstance(need, TransactionNeed) else need.name


def _public_credential(request: Request) -> str | None:
    """Return the public part of an unknown or revoked credential, if it is well formed."""
    found = _PUBLIC.fullmatch(request.headers.get("Authorization", ""))
    return None if found is None else found[1]


def _sanitized(text: str) -> str:
    return redacted(text)[:_MAX_TEXT].encode("utf-8", "replace").decode()
