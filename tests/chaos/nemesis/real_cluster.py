"""A cluster of three real nodes, with a load that verifies that no grant is lost."""

from __future__ import annotations

import contextlib
import http.client
import itertools
import json
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, TypeVar

import pytest

from chaos.nemesis.fault import Fault, FaultContext, NotReached
from chaos.nemesis.faulty.wrapping import WrappedNodeFault
from chaos.nemesis.members import status_of
from chaos.nemesis.nodes import Nodes
from cluster.data.folder import held
from cluster.data.layout import ClusterLayout, free_port

TIMEOUT = 60.0
PROGRAM = (sys.executable, "-m", "raftcoord")
_runs = itertools.count()
FaultT = TypeVar("FaultT", bound=WrappedNodeFault)


class Waits:
    """Minimal implementation of `Waiting`."""

    def __init__(self) -> None:
        self.nodes: Nodes | None = None

    def wait(self, reached: Callable[[], bool], what: str, seconds: float | None = None) -> None:
        until = time.monotonic() + (TIMEOUT if seconds is None else seconds)
        while not reached():
            ended = self.nodes.ended() if self.nodes is not None else {}
            if ended:
                raise NotReached(f"{ended} exited unexpectedly")
            if time.monotonic() > until:
                raise NotReached(what)
            time.sleep(0.005)

    def sleep(self, seconds: float) -> None:
        raise AssertionError("disk faults do not sleep")


class NoClients:
    """Stub for the client processes; these tests use threads instead."""

    working: tuple[str, ...] = ()

    def kill(self, client: str) -> None: ...

    def pause(self, client: str) -> None: ...

    def resume(self, client: str) -> None: ...


@contextlib.contextmanager
def real_cluster(
    folder: Path,
    *kinds: type[Fault],
    start: bool = True,
    settings: str = "",
) -> Iterator[FaultContext]:
    """Yield three nodes prepared for these faults.

    Args:
        start: start the nodes and wait until they are ready.
        settings: additional configuration sections.
    """
    with held(ClusterLayout(folder / "cluster"), make=True) as data:
        data.places.settings.write_text(settings)
        data.prepare(data.settle(3, free_port(3)))
        waits = Waits()
        nodes = waits.nodes = Nodes(data, list(PROGRAM))
        context = FaultContext(folder, nodes, NoClients(), waits, own=nodes)
        try:
            for kind in kinds:
                kind.prepare(context)
            if start:
                nodes.start(*nodes.ids)
                context.until_ready()
            yield context
        finally:
            nodes.stop()
            for kind in kinds:
                kind.clear(context)


def targeted_fault(
    kind: type[FaultT], context: FaultContext, monkeypatch: pytest.MonkeyPatch, *, leader: bool
) -> FaultT:
    """Create a fault that targets the leader or a follower."""
    choose, aim = kind.choose, float(leader)
    monkeypatch.setattr(kind, "choose", lambda self, leader: choose(self, leader=aim))
    return kind(context, 0.4)


class Load:
    """Threads that acquire distinct locks through all nodes and keep them."""

    def __init__(
        self, context: FaultContext, callers: int = 3, pad: int = 0, pause: float = 0.008
    ) -> None:
        self._context = context
        self._run = next(_runs)
        self._pause = pause
        self._meta = {"pad": "x" * pad}
        self.granted: dict[str, int] = {}
        self.conflicts: list[str] = []
        self.refused: set[str] = set()
        self._ended = threading.Event()
        self._threads = [
            threading.Thread(target=self._call, args=(number,)) for number in range(callers)
        ]
        for thread in self._threads:
            thread.start()

    def _call(self, caller: int) -> None:
        ports = list(self._context.nodes.ports.values())
        turn = itertools.cycle(ports[caller % len(ports) :] + ports[: caller % len(ports)])
        body = json.dumps({"owner": f"caller-{caller}", "ttl": 3600, "meta": self._meta})
        connection: http.client.HTTPConnection | None = None
        for number in itertools.count():
            if self._ended.is_set():
                return
            name = f"held-{self._run}-{caller}-{number}"
            try:
                if connection is None:
                    connection = http.client.HTTPConnection("127.0.0.1", next(turn), timeout=10)
                path = f"/v1/locks/{name}/acquire"
                connection.request("POST", path, body, {"Content-Type": "application/json"})
                answer = connection.getresponse()
                read = json.loads(answer.read())
            except (OSError, http.client.HTTPException, ValueError):
                connection = None  # the outcome is unknown
                self._ended.wait(0.01)
                continue
            # At full speed, the load would starve nodes that are starting.
            self._ended.wait(self._pause)
            if answer.status == 200:
                self.granted[name] = read["token"]
            elif answer.status == 409:
                self.conflicts.append(f"{name}: {read}")
            else:
                self.refused.add(read["type"])
                self._ended.wait(0.01)

    def more(self, count: int = 30) -> None:
        """Wait for `count` more grants."""
        target = len(self.granted) + count
        self._context.wait(lambda: len(self.granted) >= target, f"{count} more grants")

    def end(self) -> None:
        self._ended.set()
        for thread in self._threads:
            thread.join(20)


@contextlib.contextmanager
def verified_load(context: FaultContext, **how: Any) -> Iterator[Load]:
    """Run a load, then assert that every node has every acknowledged grant and token."""
    load = Load(context, **how)
    try:
        load.more()
        yield load
        load.more()
        context.until_ready()
    finally:
        load.end()
    assert not load.conflicts, load.conflicts[:3]
    assert len(set(load.granted.values())) == len(load.granted)
    for node in context.nodes.ids:
        found = listed(context.nodes.ports[node])
        lost = {name: token for name, token in load.granted.items() if found.get(name) != token}
        assert not lost, f"{node}: {len(lost)} of {len(load.granted)} lost, e.g. {list(lost)[:3]}"


def listed(port: int) -> dict[str, int]:
    """Return the token of every held lock, following pagination."""
    found: dict[str, int] = {}
    after = ""
    while True:
        more = f"&after={after}" if after else ""
        page = get(port, f"/v1/locks?prefix=held-&limit=1000{more}")["locks"]
        if not page:
            return found
        found.update((lock["name"], lock["holders"][0]["token"]) for lock in page)
        after = page[-1]["name"]


def get(port: int, path: str) -> Any:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=60)
    try:
        connection.request("GET", path)
        answer = connection.getresponse()
        body = json.loads(answer.read())
    finally:
        connection.close()
    assert answer.status == 200, body
    return body


def status(context: FaultContext, node: str) -> dict[str, Any]:
    """Return the node's /v1/status."""
    return status_of(context.nodes.addresses[node], TIMEOUT)
