"""Starting fork servers, and controlling the nodes that they fork."""

from __future__ import annotations

import atexit
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Any

from cluster.harness.child import Child
from cluster.harness.nodes import RAFTCOORD
from cluster.harness.waiting import PATIENCE
from raftcoord.shared.system import LINUX

MAX_RESPONSE = 16


@cache
def fork_server(node: str, build: Path) -> str | None:
    """Return the address of the fork server for a node's name; None except on Linux.

    The server runs until this process exits.

    Args:
        build: folder with the `raftcoord` package to run.
    """
    if not LINUX:
        return None
    # Not in TMPDIR, because a Unix socket path is limited to 107 bytes.
    folder = tempfile.mkdtemp(prefix="raftcoord-forks-", dir="/tmp")
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
    address = f"{folder}/{node}"
    environment = os.environ | {"PYTHONPATH": str(build), "PYTHONHASHSEED": "random"}
    environment.pop("PYTHONUNBUFFERED", None)  # it would hide a missing flush
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind(address)
        listener.listen()
        server = subprocess.Popen(
            [sys.executable, "-P", Path(__file__).with_name("server.py"), str(listener.fileno())],
            cwd=build,
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            pass_fds=[listener.fileno()],
            start_new_session=True,
        )
    atexit.register(server.communicate, timeout=PATIENCE)
    return address


class ForkedNode:
    """A running `raftcoord ARGUMENTS`, with the methods of `Popen` that the harness uses.

    The node is killed when this process exits. Raises OSError if the fork server has failed.

    Args:
        server: an address from `fork_server`.
        log: file to which its output is appended.
        folder: its working directory.
        environment: all its environment variables.
    """

    def __init__(
        self,
        server: str,
        arguments: Sequence[str],
        *,
        log: Path,
        folder: Path,
        environment: Mapping[str, str],
    ) -> None:
        log.touch()
        request = {
            "client": os.getpid(),
            "arguments": list(arguments),
            "log": str(log.absolute()),
            "folder": str(folder.absolute()),
            "environment": dict(environment),
        }
        self.returncode: int | None = None
        self._connection = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._connection.connect(server)
        self._connection.send(json.dumps(request).encode())
        self.pid = self._receive(PATIENCE)

    def _receive(self, timeout: float | None) -> int:
        self._connection.settimeout(timeout)
        response = self._connection.recv(MAX_RESPONSE)
        if not response:
            raise ConnectionError("the fork server has exited; see its standard error")
        return int(response)

    def wait(self, timeout: float | None = None) -> int:
        if self.returncode is None:
            try:
                self.returncode = self._receive(timeout)
            except (TimeoutError, BlockingIOError):
                raise subprocess.TimeoutExpired("raftcoord", timeout or 0) from None
            self._connection.close()
        return self.returncode

    def poll(self) -> int | None:
        try:
            return self.wait(0)
        except subprocess.TimeoutExpired:
            return None

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            os.kill(self.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


class ForkedChild(Child):
    """A restartable `python -m raftcoord serve`.

    Args:
        server: a result of `fork_server`; None starts the process as usual.
    """

    def __init__(self, *arguments: Any, server: str | None, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._server = server

    def start(self) -> None:
        if self._server is None:
            super().start()
            return
        program = tuple(self.command[: len(RAFTCOORD)])
        assert program == RAFTCOORD, f"{program} cannot be forked"
        assert not self.alive
        self.process = ForkedNode(
            self._server,
            self.command[len(RAFTCOORD) :],
            log=self.log,
            folder=self._folder,
            environment=self._environment or os.environ,
        )
