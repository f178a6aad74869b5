"""Patches that remove sources of nondeterminism during a run."""

from __future__ import annotations

import gc
import logging
import random
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from email.utils import formatdate
from inspect import signature
from random import Random
from types import SimpleNamespace
from typing import Any, cast

from aiohttp import client, web_protocol
from aiohttp.http_websocket import WebSocketWriter

from raftcoord.client.runtime import clock, jitter
from raftcoord.server.handling import auth, response

_LOGS = ("raftcoord", "asyncio", "aiohttp")


@contextmanager
def gc_paused() -> Iterator[None]:
    """Disable garbage collection in the block and collect at its end.

    The final collection is cheapest if nothing refers to the block's objects any more.
    """
    collects = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if collects:
            # The second pass frees objects resurrected by finalizers of unfinished tasks.
            gc.collect(0)
            gc.collect(1)
            gc.enable()


@contextmanager
def deterministic(time: Callable[[], float], seed: int) -> Iterator[None]:
    """Make clocks follow `time` and randomness follow `seed`, and silence node logs."""
    with (
        _no_logs(),
        _virtual_date(time),
        _no_phrases(),
        _no_eager_tasks(),
        _seeded_randomness(seed),
    ):
        with _virtual_clock(time):
            yield


@contextmanager
def _virtual_clock(time: Callable[[], float]) -> Iterator[None]:
    """Replace the clock that the client library uses for leases."""
    module = cast(Any, clock)
    real = module.time
    module.time = SimpleNamespace(monotonic=time, clock_gettime=lambda _: time())
    try:
        yield
    finally:
        module.time = real


@contextmanager
def _seeded_randomness(seed: int) -> Iterator[None]:
    """Seed the randomness of the client library, its WebSockets and new credentials."""
    state, module, auth_module = random.getstate(), cast(Any, client), cast(Any, auth)
    real, real_secrets = module.os, auth_module.secrets
    drawn = Random(f"{seed}/credentials")
    auth_module.secrets = SimpleNamespace(
        token_hex=lambda size: drawn.randbytes(size).hex(),
        token_urlsafe=lambda size: drawn.randbytes(size).hex(),
    )
    random.seed(seed)
    real_jitter = jitter.uniform, jitter.shuffle
    jitter.uniform, jitter.shuffle = random.uniform, random.shuffle
    module.os = SimpleNamespace(urandom=random.randbytes)
    # All WebSockets of the process share one generator for their masks.
    signature(WebSocketWriter).parameters["random"].default.seed(seed)
    try:
        yield
    finally:
        module.os, auth_module.secrets = real, real_secrets
        jitter.uniform, jitter.shuffle = real_jitter
        random.setstate(state)


@contextmanager
def _no_logs() -> Iterator[None]:
    logs = [logging.getLogger(name) for name in _LOGS]
    levels = [log.level for log in logs]
    for log in logs:
        log.setLevel(logging.CRITICAL + 1)
    try:
        yield
    finally:
        for log, level in zip(logs, levels, strict=True):
            log.setLevel(level)


class _Date:
    """Replacement for the server's Date header that uses virtual time."""

    def __init__(self, time: Callable[[], float]) -> None:
        self._time = time

    def line(self) -> bytes:
        """Return the header line, including CRLF."""
        return f"Date: {formatdate(int(self._time()), usegmt=True)}\r\n".encode()


@contextmanager
def _virtual_date(time: Callable[[], float]) -> Iterator[None]:
    real = response._date
    response._date = _Date(time)  # type: ignore[assignment]
    try:
        yield
    finally:
        response._date = real


@contextmanager
def _no_phrases() -> Iterator[None]:
    """Omit HTTP reason phrases, which differ between Python versions."""
    real = response._STATUS_LINES
    response._STATUS_LINES = {status: b"HTTP/1.1 %d \r\n" % status for status in real}
    try:
        yield
    finally:
        response._STATUS_LINES = real


@contextmanager
def _no_eager_tasks() -> Iterator[None]:
    """Make aiohttp create tasks through the loop, so that all Python versions run alike.

    On Python 3.12 and later it would bypass the loop and start its tasks eagerly.
    """
    module: Any = web_protocol
    real = module.sys
    module.sys = SimpleNamespace(version_info=(3, 11))
    try:
        yield
    finally:
        module.sys = real
