"""Web endpoints for steps. The library builds the response, so a refusal is always a 409."""

import asyncio
import inspect
import json
import math
from collections.abc import Callable, Iterable
from contextlib import nullcontext
from importlib import import_module
from typing import Any

from raftcoord.client import InvalidMessage, Message, Misused, receive
from raftcoord.client.options import Duration
from raftcoord.client.runtime.callables import check_callback, display_name
from raftcoord.client.sagas.messages import accepted_identities, signing_keys
from raftcoord.contrib.sql.orms.wrappers import is_django
from raftcoord.contrib.sql.responses import StepResponse
from raftcoord.contrib.sql.sources import async_connected, wrong_kind
from raftcoord.contrib.sql.steps import Step, async_step, refusing, step
from raftcoord.shared import arguments

Work = Callable[[Any, Step], Any]
View = Callable[..., Any]


def participant(
    connect: Any,
    *,
    secret: str | bytes | Iterable[str | bytes],
    tolerance: Duration = 300.0,
    identities: str | Iterable[str | None] | None = None,
) -> Callable[[Work], "Participant"]:
    """Return a decorator that turns a function into the endpoint of a participant.

    The function takes the connection and a `Step`, runs like the block of `step`, and returns
    nothing. A coroutine function needs an asynchronous connection.

    The endpoint responds with 200 and `step.result`; with 409 after a refusal, or to a step that
    arrives after its undo; and with 401 to a wrong signature or identity. A duplicate gets the same
    response as the original. If the function raises or returns a value, the framework responds with
    500.

    Example:
        @sql.participant(pool.connection, secret=SECRET)
        def stock(db, step):
            if step.do:
                step.refuse("sold out")

        app.post("/raftcoord")(stock.flask())

    Args:
        connect: function that returns a context manager for one request's connection or session,
            or Django's `connection` itself.
        secret: as for `raftcoord.client.receive`.
        tolerance: as for `raftcoord.client.receive`.
        identities: as for `raftcoord.client.receive`.

    Raises Malformed if an argument is invalid.
    """
    keys, accepted = signing_keys(secret), accepted_identities(identities)
    seconds = arguments.seconds("tolerance", tolerance, high=math.inf)
    is_connection = not callable(connect) or hasattr(connect, "cursor")  # sqlite3's is callable
    if is_connection and not is_django(connect):
        allowed = "a function that opens a connection, or Django's connection"
        text = f"connect must be {allowed}: requests cannot share one {type(connect).__name__}"
        raise arguments.WrongType(text, field="connect", allowed=allowed)
    return lambda work: Participant(work, connect, keys, seconds, accepted)


class Participant:
    """Endpoint that verifies a request, applies it exactly once, and responds; see `participant`.

    An exception of the function or the database reaches the web framework, which responds with 500.
    """

    def __init__(
        self,
        work: Work,
        connect: Any,
        keys: list[bytes],
        tolerance: float,
        identities: frozenset[str | None] | None = None,
    ) -> None:
        check_callback("participant", work, awaited=True)
        self._work = work
        self._connect = connect if callable(connect) else lambda: nullcontext(connect)
        self._keys = keys
        self._tolerance = tolerance
        self._identities = identities
        self._is_async = inspect.iscoroutinefunction(work)

    def flask(self) -> View:
        """Return the view for Flask: `app.post("/raftcoord")(stock.flask())`."""
        request = import_module("flask").request

        def view(**_: object) -> StepResponse:
            return self.respond(request.headers, request.get_data())

        async def async_view(**_: object) -> StepResponse:
            return await self.async_respond(request.headers, request.get_data())

        return self._named(async_view if self._is_async else view)

    def django(self) -> View:
        """Return the view for Django: `path("raftcoord", stock.django())`.

        It is exempt from CSRF checks and `ATOMIC_REQUESTS`.
        """

        def view(request: Any, **_: object) -> Any:
            return self.respond(request.headers, request.body).django()

        async def async_view(request: Any, **_: object) -> Any:
            return (await self.async_respond(request.headers, request.body)).django()

        exempt = self._named(async_view if self._is_async else view)
        for alias in import_module("django.db").connections:
            exempt = import_module("django.db.transaction").non_atomic_requests(alias)(exempt)
        vars(exempt)["csrf_exempt"] = True  # Django 4.2's decorator would hide a coroutine function
        return exempt

    def fastapi(self) -> View:
        """Return the endpoint for FastAPI: `app.post("/raftcoord")(stock.fastapi())`.

        In Starlette, use `Route("/raftcoord", stock.fastapi(), methods=["POST"])`.
        """

        async def view(request: Any) -> Any:
            return (await self.async_respond(request.headers, await request.body())).fastapi()

        # FastAPI passes the request only to a parameter of this type.
        view.__annotations__ = {"request": import_module("starlette.requests").Request}
        return self._named(view)

    def aiohttp(self) -> View:
        """Return the handler for aiohttp: `app.router.add_post("/raftcoord", stock.aiohttp())`."""

        async def view(request: Any) -> Any:
            return (await self.async_respond(request.headers, await request.read())).aiohttp()

        return self._named(view)

    def _named(self, view: View) -> View:
        view.__name__ = display_name(self._work)  # Flask needs a different one for each endpoint
        return view

    def respond(self, headers: Any, body: bytes) -> StepResponse:
        """Apply a request, and return the response, for frameworks that have no method here.

        Args:
            headers: as for `raftcoord.client.receive`.
            body: the raw request body.
        """
        if self._is_async:
            text = f"{display_name(self._work)} is a coroutine function: await async_respond()"
            raise Misused(text, reason="step")
        message = self._verify(headers, body)
        if isinstance(message, StepResponse):
            return message
        opening = self._connect()
        is_async = hasattr(opening, "__aenter__") or inspect.isawaitable(opening)
        if is_async and not hasattr(opening, "__enter__"):
            raise wrong_kind(opening, "an asynchronous", needed="async def")
        with opening as connection, step(connection, message) as current:
            with refusing(current):
                self._check_returned(self._work(connection, current))
        return current.response

    async def async_respond(self, headers: Any, body: bytes) -> StepResponse:
        """Apply a request like `respond`. A plain function runs in a thread."""
        if not self._is_async:
            return await asyncio.to_thread(self.respond, headers, body)
        message = self._verify(headers, body)
        if isinstance(message, StepResponse):
            return message
        async with (
            async_connected(self._connect()) as connection,
            async_step(connection, message) as current,
        ):
            with refusing(current):
                self._check_returned(await self._work(connection, current))
        return current.response

    def _verify(self, headers: Any, body: bytes) -> Message | StepResponse:
        """Return the request's message, or the response that rejects it."""
        try:
            return receive(
                headers, body, self._keys, tolerance=self._tolerance, identities=self._identities
            )
        except InvalidMessage as error:
            return StepResponse(401, json.dumps(error.detail).encode())

    def _check_returned(self, value: object) -> None:
        """Fail the step if the function returned a value, which may be meant as a refusal."""
        if value is not None:
            text = (
                f"{display_name(self._work)} returned a {type(value).__name__} instead of None:"
                " set step.result, or call step.refuse()"
            )
            raise Misused(text, reason="step")
