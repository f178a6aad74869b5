"""The public `AsyncClient` on the virtual loop."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterable
from typing import Any

import aiohttp
from aiohttp.client_proto import ResponseHandler

from chaos.simulation.clients.streams import Connector
from chaos.simulation.runtime.hosts import IN_BACKGROUND
from chaos.simulation.runtime.network import ADDRESS
from raftcoord.client import AsyncClient
from raftcoord.client.runtime import exits
from raftcoord.client.runtime.background import Background, Job, keep
from raftcoord.client.runtime.environment import Environment


class _SharedLoop(Background):
    """A background loop without a thread: its jobs run on the loop and host of the program."""

    def _start_loop(self) -> tuple[threading.Thread, asyncio.AbstractEventLoop]:
        return threading.current_thread(), asyncio.get_running_loop()

    def send(self, job: Job[Any]) -> None:
        job._context.run(IN_BACKGROUND.set, True)
        job._context.copy().run(super().send, job)

    @property
    def is_running(self) -> bool:
        return super().is_running and self._loop is not None and not self._loop.is_closed()

    def _stop_loop(self, loop: asyncio.AbstractEventLoop) -> None:
        """Leave the remaining tasks to the end of the host."""
        keep(loop.create_task(self._do_last_work()))


class _PlainConnector(Connector):
    """A connector behind a proxy that breaks WebSockets."""

    async def _create_connection(
        self, req: aiohttp.ClientRequest, traces: Any, timeout: aiohttp.ClientTimeout
    ) -> ResponseHandler:
        if req.url.path == "/v1/stream":
            raise aiohttp.ServerDisconnectedError
        return await super()._create_connection(req, traces, timeout)


class _VirtualEnvironment(Environment):
    def __init__(self, connector: type[Connector]) -> None:
        self._connector = connector

    def new_background(self) -> Background:
        return _SharedLoop()

    def new_connector(self) -> Connector:
        return self._connector(force_close=True)  # aiohttp's pool reads the real clock

    def process(self) -> tuple[str, int]:
        return "virtual", 1

    def release_at_exit(self, holder: exits.SessionOwner) -> None:
        """Do nothing: the real process outlives the simulation."""


class VirtualClient(AsyncClient):
    """An `AsyncClient` of the nodes at these HTTP ports.

    Args:
        is_plain: whether it must fall back to plain HTTP.
        options: as for `AsyncClient`.
    """

    def __init__(self, ports: Iterable[int], *, is_plain: bool = False, **options: Any) -> None:
        self._environment = _VirtualEnvironment(_PlainConnector if is_plain else Connector)
        addresses = [f"{ADDRESS}:{port}" for port in ports]
        # Explicit values keep the variables of the real process out.
        super().__init__(addresses, **{"name": "client", "cluster": "", "standby": True, **options})
