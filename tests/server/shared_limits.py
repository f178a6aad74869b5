"""The type of a row in the table of `test_shared_limits`, and the cluster that each row gets."""

from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from typing import Any

from tests.server.handling.access_helpers import ApiClient
from tests.server.harness import Harness


@dataclass(frozen=True)
class Team:
    """An identity that may write everything whose name starts with its own and a dash.

    Attributes:
        stack: exit stack that is closed after the test, before the server stops.
    """

    name: str
    call: ApiClient
    admin: ApiClient
    server: Harness
    stack: AsyncExitStack


@dataclass(frozen=True)
class SharedLimit:
    """A limit that callers share.

    Attributes:
        fill: takes all that one team can get, and asserts that it gets no more.
        first: sends another team's first request, and asserts that it succeeds.
        named: the limit's name in the problem that names the first team; None if that team
            takes nothing from the others, so that there is no problem.
        server: arguments of `served`, which make the limit small.
    """

    name: str
    fill: Callable[[Team], Awaitable[None]]
    first: Callable[[Team], Awaitable[None]]
    named: str | None
    server: dict[str, Any] = field(default_factory=dict)
