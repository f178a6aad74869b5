"""The interface through which workloads send and record requests, on any transport."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable
from random import Random
from typing import Any

from chaos.history import Invoke, Operation, Result, join
from chaos.workloads.driver.requests import Request, request_for
from chaos.workloads.driver.responses import ObservedResult

REQUEST_TIMEOUT = 6.0
"""Seconds after which a caller stops waiting for a response. A node gives up after 5."""


class Caller(ABC):
    """A sequential client that sends requests to random nodes and records them.

    Args:
        name: "client.workload"; prefix of the owners, members and values that it creates.
        nodes: nodes to send requests to.
        random: source of all the workload's random choices.

    Attributes:
        name_prefix: prefix of lock and ring names, shared by all callers. It is unique to the run
            on an external cluster and empty otherwise.
        is_operator: whether the cluster has access control, and requests without a `credential`
            carry the operator's.
    """

    name_prefix = ""
    is_operator = False

    def __init__(self, name: str, nodes: Iterable[str], random: Random) -> None:
        self.name = name
        self.random = random
        self.nodes = tuple(nodes)
        self._count = 0

    async def ask(
        self,
        kind: str,
        *,
        node: str | None = None,
        give_up_after: float | None = None,
        **arguments: Any,
    ) -> Operation:
        """Send one request and record it in the history.

        Args:
            kind: operation kind; see `chaos.workloads.driver.requests`.
            node: target node; random by default.
            give_up_after: seconds until the caller disconnects; by default `REQUEST_TIMEOUT` plus
                the request's wait.
            arguments: request arguments; None values are omitted.
        """
        await self._keep_pace()
        target = self._choose() if node is None else node
        arguments = self._add_name_prefix(kind, arguments)
        self._count += 1
        line = Invoke(self._now(), f"{self.name}-{self._count}", self.name, target, kind, arguments)
        self._write(line)
        if give_up_after is None:
            give_up_after = REQUEST_TIMEOUT + float(arguments.get("wait", 0))
        response = await self._exchange(target, request_for(kind, arguments), give_up_after)
        result = Result(
            self._now(),
            line.id,
            response.outcome,
            response.status,
            response.slug,
            response.revision,
            response.answer,
            response.why,
        )
        self._write(result)
        return join(line, result)

    def record_begin(self, kind: str, **arguments: Any) -> Invoke:
        """Record the start of an operation that is not a request."""
        self._count += 1
        name = f"{self.name}-{self._count}"
        line = Invoke(self._now(), name, self.name, self.nodes[0], kind, arguments)
        self._write(line)
        return line

    def record_end(self, line: Invoke, **answer: Any) -> None:
        """Record the end of an operation started with `record_begin`."""
        self._write(Result(self._now(), line.id, "ok", None, None, None, answer, None))

    def _add_name_prefix(self, kind: str, arguments: dict[str, Any]) -> dict[str, Any]:
        given = {key: value for key, value in arguments.items() if value is not None}
        for field in ("name", "ring", "key") if kind.startswith("simple.") else ("name", "ring"):
            name = given.get(field)
            if isinstance(name, str) and not name.startswith(self.name_prefix):
                given[field] = self.name_prefix + name
        if "names" in given:
            given["names"] = [self.name_prefix + name for name in given["names"]]
        return given

    def unique(self, word: str) -> str:
        """Return an unused name."""
        return f"{self.name}-{word}{self._count}"

    def chance(self, share: float) -> bool:
        """Return True with probability `share`."""
        return self.random.random() < share

    def seconds(self) -> float:
        """Return the history's clock in seconds."""
        return self._now() / 1e9

    def _choose(self) -> str:
        """Return the node for the next request."""
        return self.random.choice(self.nodes)

    @abstractmethod
    async def pause(self, seconds: float) -> None:
        """Sleep, returning early if the workload is stopped."""

    @abstractmethod
    def _now(self) -> int:
        """Return the history's clock in nanoseconds."""

    @abstractmethod
    def _write(self, line: Invoke | Result) -> None:
        """Append a line to the history."""

    @abstractmethod
    async def _keep_pace(self) -> None:
        """Wait until the next operation may begin."""

    @abstractmethod
    async def _exchange(self, node: str, request: Request, timeout: float) -> ObservedResult:
        """Send a request and wait at most `timeout` seconds for the response."""
