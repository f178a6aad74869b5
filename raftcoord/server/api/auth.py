"""Who asks, and what he may read; what he may change is for the machine to say.

Where this node's state refuses a request, it is asked again behind a read barrier: a right that was
given through another node holds here at once. A read is looked at once more when it is answered:
by then the state here has what was committed before it came, a right that was taken too.
"""

import hmac
import secrets
from collections.abc import Callable
from functools import partial
from hashlib import sha256
from typing import Any, Final, NamedTuple

from raftcoord.commands import Command
from raftcoord.commands.access import NOBODY, OPERATOR, Caller, Kind
from raftcoord.errors import Forbidden, Malformed, Unauthenticated
from raftcoord.machine.access.access import Access
from raftcoord.machine.access.rights import Need
from raftcoord.server.api.client_certificates import identity_in, shown_by
from raftcoord.server.api.event_stream import Message, Messages
from raftcoord.server.api.request import Request
from raftcoord.server.api.response import Response
from raftcoord.server.api.router import Route
from raftcoord.server.gateway.gateway import Gateway

HEADER: Final = "Authorization"
_OPEN: Final = (
    *("/livez", "/readyz", "/openapi.json", "/v1/status"),
    *("/", "/docs", "/console/{file}"),
)
"""For load balancers, for clients that look for the leader, and pages without any data."""
SIMPLE: Final = ("/lock", "/transaction")
_POSTED_READS: Final = ("/v1/locks/{name}/check", "/v1/rings/{name}/lookup")
_NAMED: Final[tuple[Kind, ...]] = ("locks", "elections", "once", "rings")
_KINDS: Final[tuple[Kind, ...]] = (*_NAMED, "transactions", "sessions")
_FOR_GOOD: Final = ("missing", "malformed", "ended")
"""Reasons that no newer state would change: strangers cost no barrier."""
_EVERYTHING: Final = Need("admin", "*")


class Credential(NamedTuple):
    """text: what its owner shows. public: by which it is known. digest: what is kept."""

    text: str
    public: str
    digest: bytes


def new_credential() -> Credential:
    """One that nobody can guess: 32 random bytes behind its public part, which is their salt."""
    public = secrets.token_hex(8)
    text = f"{public}.{secrets.token_urlsafe(32)}"
    return Credential(text, public, _digest(text))


def operators(secret: bytes) -> str:
    """The credential of who knows the members' secret."""
    return f"operator.{hmac.digest(secret, b'raftcoord operator', 'sha256').hex()}"


def _digest(text: str) -> bytes:
    return sha256(text.encode("utf-8", "surrogateescape")).digest()


class Auth:
    """The rules of one door.

    Args:
        secret: the members'; None where there is none, and no operator.
        simple: on whose behalf the simple protocol works where nobody says who he is; empty: none.
    """

    def __init__(self, secret: bytes | None = None, simple: str = "") -> None:
        self._operator = None if secret is None else _digest(operators(secret))
        self._simple = simple

    async def admit(
        self, gateway: Gateway, call: Request, route: Route, count: Callable[[], None]
    ) -> None:
        """Find out who asks, and refuse a read that he may not do.

        Args:
            count: called once, as soon as the state here has been asked: a barrier is for those
                only who may ask once more, whatever credentials they make up.

        Raises:
            Unauthenticated, Forbidden; as `Gateway.read` and `count`.
        """
        try:
            self.check(gateway, call, route)
        except (Unauthenticated, Forbidden) as error:
            count()
            if error.fields["reason"] in _FOR_GOOD:
                raise
            await gateway.read(lambda: self.check(gateway, call, route))
        else:
            count()

    def check(self, gateway: Gateway, call: Request, route: Route) -> None:
        """The same by the state here. Raises Unauthenticated, Forbidden."""
        access = gateway.machine.access
        if access.begun and not is_open(route):
            self.identify(access, call)
            need = _needed(route, call)
            if need is not None:
                access.require(call.caller.identity, need)

    def answered(self, gateway: Gateway, call: Request, route: Route, answer: Response) -> None:
        """Look again at a read that has its answer; of one that goes on, at each part of it.

        Raises:
            Unauthenticated, Forbidden: the answer is not to be given.
        """
        if answer.messages is not None:
            check = partial(self.check, gateway, call, route)
            answer.messages = Guarded(answer.messages, check)
        elif reads(route):
            try:
                self.check(gateway, call, route)
            except (Unauthenticated, Forbidden):
                if answer.file is not None:
                    answer.file.close()
                raise

    def identify(self, access: Access, call: Request) -> None:
        """Find out who asks. Raises Unauthenticated."""
        headers = call.request.headers
        if HEADER not in headers:
            call.caller = self._without_credential(access, call)
            return
        if len(headers.getall(HEADER)) > 1:
            raise Unauthenticated(f"{HEADER} is given twice", reason="malformed")
        call.caller = self._shown(access, headers[HEADER])

    def permitted(
        self, access: Access, authorization: str | None, certificate: Any, command: Command
    ) -> Caller | None:
        """Who may send this command, by the state here; None where `admit` and `front.authorize`
        have to find out, or to say why not.

        Args:
            authorization, certificate: what the caller shows; None for nothing.
        """
        shows = authorization is not None or certificate is not None
        if not access.begun:
            # Who shows something though nobody is asked may know more than this node, which has
            # perhaps just started.
            return None if shows else NOBODY
        try:
            if authorization is not None:
                caller = self._shown(access, authorization)
            elif (certified := self._certified(access, certificate)) is not None:
                caller = certified
            else:
                return None
            access.check(command, *caller)
        except (Unauthenticated, Forbidden):
            return None
        return caller

    def _shown(self, access: Access, authorization: str) -> Caller:
        scheme, _, text = authorization.partition(" ")
        if scheme.lower() != "bearer":
            raise Unauthenticated(f"{HEADER} is not one: Bearer …", reason="malformed")
        shown = text.strip()
        digest = _digest(shown)
        if self._operator is not None and hmac.compare_digest(digest, self._operator):
            return Caller(OPERATOR)
        public = shown.partition(".")[0]
        record = access.credentials.get(public)
        if record is None or not hmac.compare_digest(digest, record.digest):
            raise Unauthenticated("this credential stands for nobody", reason="unknown")
        return Caller(record.identity, public)

    def _certified(self, access: Access, certificate: Any) -> Caller | None:
        name = None if certificate is None else identity_in(certificate)
        if name is None:
            return None
        if access.identities.get(name) is None:
            text = f"the certificate is {name}'s, and there is no such identity"
            raise Unauthenticated(text, reason="unknown")
        return Caller(name)

    def _without_credential(self, access: Access, call: Request) -> Caller:
        certificate = shown_by(call.request.transport)
        caller = self._certified(access, certificate)
        if caller is not None:
            return caller
        if self._simple and call.path in SIMPLE:
            call.nameless = True
            return Caller(self._simple)
        text = f"this cluster wants a credential: {HEADER}: Bearer …"
        if certificate is not None:
            text += "; the certificate is a host's, or names nobody"
        raise Unauthenticated(text, reason="missing")


def _needed(route: Route, call: Request) -> Need | None:
    """What a request needs that is no command of the log; None where there is a command, which
    says it, or where any identity will do."""
    kind = route.path.removeprefix("/v1").strip("/").replace(":", "/").partition("/")[0]
    if kind in ("cluster", "metrics"):
        return Need("read" if route.method == "GET" else "admin", "cluster")
    if kind in ("stream", "lock", "transaction") or route.path == "/v1/access":
        return None
    if kind == "watch":
        return _watched(call)
    if kind not in _KINDS:
        return _EVERYTHING
    if route.method != "GET" and route.path not in _POSTED_READS:
        return None
    if kind not in _NAMED:
        return Need("read", kind)
    return Need("read", kind, call.names[0] if call.names else _prefix(route, call))


def _prefix(route: Route, call: Request) -> str:
    """What all names begin with that a list can answer; empty where that is not clear."""
    if "prefix" not in route.query:
        return ""
    try:
        return call.query(*route.query).get("prefix", "")
    except Malformed:
        return ""  # nothing is answered


def _watched(call: Request) -> Need:
    try:
        kind, slash, name = call.query("prefix", "since").get("prefix", "").partition("/")
    except Malformed:
        return _EVERYTHING
    if not slash or kind not in _KINDS:
        return Need("read", "*")
    return Need("read", kind, name if kind in _NAMED else "")


def is_open(route: Route) -> bool:
    """Whether it is for everybody, for there are no data in it."""
    return route.path in _OPEN


def reads(route: Route) -> bool:
    """Whether it changes nothing."""
    return (route.method == "GET" and route.path not in SIMPLE) or route.path in _POSTED_READS


class Guarded:
    """Messages for as long as their reader may read them."""

    def __init__(self, messages: Messages, check: Callable[[], None]) -> None:
        self._messages = messages
        self._check = check

    async def next(self) -> list[Message]:
        """See `Messages`."""
        found = await self._messages.next()
        self._check()
        return found

    def close(self) -> None:
        """See `Messages`."""
        self._messages.close()
