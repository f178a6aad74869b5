"""Control protocol between the commands and the supervisor: JSON lines on a Unix socket.

A request is one line. The response is any number of {"say": text}, followed by {"done": result} or
{"error": text}. The socket is in the data folder, which only its owner can access.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import socket
import tempfile
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from raftcoord.local.data.layout import ClusterLayout
from raftcoord.local.data.lock import is_held, read_holder
from raftcoord.local.errors import ClusterError

MAX_REQUEST = 65_536
HINT_WORDS = "WORDS"
"""Placeholder for the subcommand in a request's "command", the caller's command line for hints."""
Handler = Callable[[dict[str, Any], Callable[[str], None]], Awaitable[Any]]


class ControlServer:
    """Server side of the control socket.

    Args:
        handle: executes a request, or raises ClusterError.
    """

    def __init__(self, places: ClusterLayout, handle: Handler) -> None:
        self._handle = handle
        self._own_folder: str | None = None
        self._server: asyncio.Server | None = None
        self._open: set[asyncio.Task[None]] = set()
        self.path = places.folder / "control.sock"

    async def open(self) -> None:
        """Listen in the data folder, or else in a temporary folder. Raises ClusterError.

        A socket's path has at most 104 to 108 bytes (sun_path), and some file systems cannot hold
        sockets at all.
        """
        try:
            await self._listen()
        except OSError:
            self._own_folder = tempfile.mkdtemp(prefix="raftcoord-")
            self.path = Path(self._own_folder) / self.path.name
            try:
                await self._listen()
            except OSError as error:
                await self.close()
                raise ClusterError(
                    f"the socket {self.path} cannot be created: {error}; set TMPDIR to a local"
                    " folder with a short path, such as /tmp"
                ) from error
        self.path.chmod(0o600)

    async def _listen(self) -> None:
        # This process holds the folder's lock, so an existing socket is stale.
        self.path.unlink(missing_ok=True)
        self._server = await asyncio.start_unix_server(
            self._serve, self.path, limit=MAX_REQUEST, backlog=16
        )

    async def close(self) -> None:
        """Stop listening, and wait up to two seconds for pending responses."""
        if self._server is not None:
            self._server.close()
        if self._open:
            await asyncio.wait(self._open, timeout=2)
        with contextlib.suppress(OSError):
            self.path.unlink(missing_ok=True)  # since Python 3.13, the server removes it itself
            if self._own_folder is not None:
                os.rmdir(self._own_folder)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._open.add(task)
        task.add_done_callback(self._open.discard)

        def send(kind: str, value: Any) -> None:
            writer.write(json.dumps({kind: value}).encode() + b"\n")

        try:
            request = json.loads(await reader.readline())
            try:
                send("done", await self._handle(request, lambda text: send("say", text)))
            except ClusterError as problem:
                send("error", str(problem))
            await writer.drain()
        except (OSError, ValueError):
            # The client disconnected or sent an invalid request.
            return
        finally:
            writer.close()


def call_supervisor(places: ClusterLayout, request: dict[str, Any], wait: float = 120) -> Any:
    """Send a request to the supervisor, print its progress lines, and return its result.

    Args:
        wait: timeout for each line, in seconds.

    Raises:
        ClusterError: the request failed, or no supervisor is running.
    """
    # The supervisor's hints must work for this caller, whichever program started the cluster.
    request = request | {"command": places.command(HINT_WORDS)}
    with _connect(places) as connection:
        connection.settimeout(wait)
        try:
            connection.sendall(json.dumps(request).encode() + b"\n")
            with connection.makefile("r", encoding="utf-8") as responses:
                for line in responses:
                    response = json.loads(line)
                    if "say" in response:
                        print(response["say"])
                        continue
                    if "error" in response:
                        raise ClusterError(response["error"])
                    return response.get("done")
        except TimeoutError:
            raise ClusterError(
                f"the supervisor does not answer; `{places.command('down')}` ends it"
            ) from None
        except (OSError, ValueError):
            pass
    raise ClusterError("the supervisor ended before it answered")


def find_leader(places: ClusterLayout) -> int:
    """Return the leader's number, after waiting for a running election. Raises ClusterError."""
    deadline = time.monotonic() + 5
    while (leader := call_supervisor(places, {"do": "status"})["leader"]) is None:
        if time.monotonic() > deadline:
            raise ClusterError(f"there is no leader; `{places.command('status')}` shows the nodes")
        time.sleep(0.05)
    return int(leader.removeprefix("n"))


def _connect(places: ClusterLayout) -> socket.socket:
    """Connect to the supervisor, retrying briefly if it is still starting."""
    deadline = time.monotonic() + 3
    while is_held(places):
        holder = read_holder(places)
        if holder is not None:
            connection = socket.socket(socket.AF_UNIX)
            try:
                connection.connect(str(holder["socket"]))
            except OSError:
                connection.close()
            else:
                return connection
        if time.monotonic() > deadline:
            raise ClusterError(
                "a supervisor holds the folder but does not respond;"
                f" `{places.command('down')}` ends it"
            )
        time.sleep(0.05)
    raise ClusterError(
        f"no cluster runs in {places.shown()}; start it with `{places.command('up')}`"
        f"{places.elsewhere()}"
    )
