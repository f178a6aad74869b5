"""A step's HTTP response, for any web framework."""

from collections.abc import Callable
from http import HTTPStatus
from importlib import import_module
from typing import Any, Final, NoReturn

_JSON: Final = "application/json"


class StepResponse:
    """Response to the leader. It is a WSGI application, so a Flask view can return it.

    Attributes:
        status: 200, or 409 for a refusal.
        body: the result as JSON.
    """

    # FastAPI would send a tuple, a dataclass or an object with a __dict__ as JSON with status 200,
    # which turns a refusal into a vote to commit.
    __slots__ = ("body", "status")

    def __init__(self, status: int, body: bytes) -> None:
        self.status = status
        self.body = body

    def __repr__(self) -> str:
        return f"StepResponse({self.status}, {self.body!r})"

    def __iter__(self) -> NoReturn:
        raise TypeError("return step.response.fastapi(), or use its status and body")

    def __call__(self, environ: object, start_response: Callable[..., object]) -> list[bytes]:
        """Respond to a WSGI request."""
        headers = [("Content-Type", _JSON), ("Content-Length", str(len(self.body)))]
        start_response(f"{self.status} {HTTPStatus(self.status).phrase}", headers)
        return [self.body]

    def fastapi(self) -> Any:
        """Return the response for FastAPI or Starlette."""
        responses = import_module("starlette.responses")
        return responses.Response(self.body, self.status, media_type=_JSON)

    def django(self) -> Any:
        """Return the response for Django."""
        http = import_module("django.http")
        return http.HttpResponse(self.body, status=self.status, content_type=_JSON)

    def aiohttp(self) -> Any:
        """Return the response for aiohttp."""
        web = import_module("aiohttp.web")
        return web.Response(body=self.body, status=self.status, content_type=_JSON)
