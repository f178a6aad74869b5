"""The private names of aiohttp that connections use, and the versions that have them.

aiohttp has no public way to ask whether a connection is between two requests. Head timeouts,
half-closed connections and a clean stop depend on that. A pinned version would also bind every
application that only uses the client, so a node adapts to the installed one:

- With a version in `TESTED`, it reads simple requests itself (`reading`).
- With any other, aiohttp parses every request. Two parsers must agree, and before 3.14.4 they
  differ about spaces after a header's value.
- If a name that every connection needs is missing, it does not start.
"""

import asyncio
import logging
import re
from collections import deque
from typing import TYPE_CHECKING, Any, NamedTuple

import aiohttp
from aiohttp.web import RequestHandler

from raftcoord.errors import ConfigInvalid

_log = logging.getLogger("raftcoord.hot")

TESTED = ("3.14.4", "3.15")
"""The first tested version and the first later one that is not, as in the extra `server`."""
_RANGE = f">={TESTED[0]},<{TESTED[1]}"
_ADVICE = f"install 'aiohttp{_RANGE}', as the extra `server` does"


class _Missing(NamedTuple):
    """Placeholder for a private member that the installed aiohttp lacks."""

    name: str


def _member(*names: str) -> Any:
    """Return the first of these members that exists. Unlike a property, an alias costs no call."""
    found = (getattr(RequestHandler, name) for name in names if hasattr(RequestHandler, name))
    return next(found, _Missing(names[0]))


class Handler(RequestHandler):
    """aiohttp's connection, with the private state that every connection needs."""

    if not TYPE_CHECKING:  # mypy would reject assignments to the aliases of slots
        __slots__ = ()

    loop: asyncio.AbstractEventLoop = _member("_loop")
    parsed_count: int = _member("_request_count")
    parsed_requests: deque[tuple[object, aiohttp.StreamReader]] = _member("_messages")
    request_waiter: asyncio.Future[None] | None = _member("_waiter")
    is_closing: bool = _member("_close")
    is_force_closed: bool = _member("_force_close")
    is_upgraded: bool = _member("_upgraded", "_upgrade")  # the second before 3.14


class ReadingHandler(Handler):
    """A `Handler` with the further state that is needed to serve requests without aiohttp."""

    __slots__ = ()

    is_writing_paused: bool = _member("_paused")
    idle_timeout: float = _member("_keepalive_timeout")
    idle_deadline: float = _member("_next_keepalive_close_time")
    _close_if_idle = _member("_process_keepalive")

    def before_idle_check(self) -> None:
        """Let a subclass postpone `idle_deadline`."""

    def _process_keepalive(self) -> None:
        self.before_idle_check()
        self._close_if_idle()


def _missing(handler: type[Handler]) -> list[str]:
    return [member.name for member in vars(handler).values() if isinstance(member, _Missing)]


def _numbers(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", version)]


def is_tested() -> bool:
    """Return whether a node may read simple requests itself with the installed aiohttp."""
    first, end = map(_numbers, TESTED)
    return first <= _numbers(aiohttp.__version__) < end and not _missing(ReadingHandler)


def require_usable() -> None:
    """Raise ConfigInvalid if a node cannot work with the installed aiohttp."""
    if missing := ", ".join(_missing(Handler)):
        raise ConfigInvalid(
            f"a node cannot run with aiohttp {aiohttp.__version__}, "
            f"whose RequestHandler has no {missing}; {_ADVICE}",
            field="aiohttp",
            allowed=_RANGE,
        )


def warn_if_untested() -> None:
    """Log a warning if the installed aiohttp has to parse every request."""
    if not is_tested():
        text = (
            "aiohttp %s is not a tested version, so it parses every request, which is slower and"
            " may not limit the memory that a client can use; %s"
        )
        _log.warning(text, aiohttp.__version__, _ADVICE)
