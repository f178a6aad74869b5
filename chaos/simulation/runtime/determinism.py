"""Patches that remove sources of nondeterminism during a run."""

from __future__ import annotations

import gc
import logging
import random
from asyncio import events, futures
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from email.utils import formatdate
from inspect import signature
from random import Random
from types import SimpleNamespace
from unittest.mock import patch

from aiohttp import client, web_protocol
from aiohttp.http_websocket import WebSocketWriter

from raftcoord.client.runtime import clock, jitter
from raftcoord.server.handling import auth, response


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
    credentials = Random(f"{seed}/credentials")

    def token(size: int) -> str:
        return credentials.randbytes(size).hex()

    def date_header() -> bytes:
        return f"Date: {formatdate(int(time()), usegmt=True)}\r\n".encode()

    with ExitStack() as stack:

        def replace(module: object, name: str, value: object) -> None:
            stack.enter_context(patch.object(module, name, value))

        stack.callback(logging.disable, logging.root.manager.disable)
        logging.disable(logging.CRITICAL)

        replace(clock, "time", SimpleNamespace(monotonic=time, clock_gettime=lambda _: time()))
        replace(response, "_date", SimpleNamespace(line=date_header))

        stack.callback(random.setstate, random.getstate())
        random.seed(seed)
        replace(jitter, "uniform", random.uniform)
        replace(jitter, "shuffle", random.shuffle)
        replace(jitter, "token_hex", lambda size: random.randbytes(size).hex())
        replace(client, "os", SimpleNamespace(urandom=random.randbytes))
        replace(auth, "secrets", SimpleNamespace(token_hex=token, token_urlsafe=token))
        # All WebSockets of the process share one generator for their masks.
        signature(WebSocketWriter).parameters["random"].default.seed(seed)

        # HTTP reason phrases differ between Python versions.
        no_phrases = {status: b"HTTP/1.1 %d \r\n" % status for status in response._STATUS_LINES}
        replace(response, "_STATUS_LINES", no_phrases)
        # From Python 3.12 on, aiohttp would bypass the loop and start its tasks eagerly.
        replace(web_protocol, "sys", SimpleNamespace(version_info=(3, 11)))
        # From Python 3.13 on, `wrap_future` would skip an iteration of the loop, because here the
        # client's background thread is the same loop.
        other_thread = vars(events) | {"_get_running_loop": lambda: None}
        replace(futures, "events", SimpleNamespace(**other_thread))
        yield
