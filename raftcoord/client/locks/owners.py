"""Owner names: each thread and each asyncio task holds locks under its own name."""

import asyncio
import itertools
import os
import secrets
import socket
import threading
from typing import Any, Self
from weakref import WeakKeyDictionary

from raftcoord import arguments
from raftcoord.errors import Malformed

MAX_HOSTNAME = 100
MAX_NAME_BYTES = 100
CLIENT_NAME = "RAFTCOORD_CLIENT_NAME"
"""Environment variable with the default name of a client."""


class OwnerNames:
    """Cluster-wide unique names for the threads and tasks that use one client.

    Args:
        prefix: start of each name. None derives it from the host and the process.
    """

    def __init__(self, prefix: str | None = None) -> None:
        if prefix is None:
            host = socket.gethostname()[:MAX_HOSTNAME]
            prefix = f"{host}/{os.getpid()}/{secrets.token_hex(4)}"
        self._prefix = prefix
        self._numbers = itertools.count(1)
        self._local = threading.local()
        self._tasks: WeakKeyDictionary[asyncio.Task[Any], str] = WeakKeyDictionary()

    @classmethod
    def for_client(cls, name: str | None) -> Self:
        """Return owners that start with the client's name, if it has one.

        Clients may share a name, so 64 random bits replace the host and the process id.
        """
        return cls(name and f"{name}/{secrets.token_hex(8)}")

    def unique_id(self) -> str:
        """Return a new unique string, for an idempotency key or the owner of a slot."""
        return f"{self._prefix}:{next(self._numbers)}"

    def current(self) -> str:
        """Return the name of the running task, or of the current thread outside a task."""
        # Without a loop `current_task` raises an exception, which takes several times as long.
        task = None if asyncio._get_running_loop() is None else asyncio.current_task()
        if task is None:
            name: str | None = getattr(self._local, "name", None)
            if name is None:
                name = self._local.name = f"{self._prefix}/{next(self._numbers)}"
            return name
        known = self._tasks.get(task)
        if known is None:
            known = self._tasks[task] = f"{self._prefix}/{next(self._numbers)}"
        return known

    def task(self, name: str) -> asyncio.Task[Any] | None:
        """Return the task with this name, or None if it is gone or the name is a thread's."""
        if not name.startswith(self._prefix):
            return None
        return next((task for task, known in self._tasks.items() if known == name), None)


def parse_client_name(name: str | None) -> str | None:
    """Return the given or the default name of a client; None if it is empty. Raises Malformed."""
    name = arguments.name("name", os.environ.get(CLIENT_NAME, "") if name is None else name).strip()
    if len(name.encode()) > MAX_NAME_BYTES or not name.isprintable():
        allowed = f"up to {MAX_NAME_BYTES} bytes of printable characters"
        text = f"the client name is {arguments.shown(name)}; allowed: {allowed}"
        raise Malformed(text, field="name", allowed=allowed)
    return name or None


def process_meta(name: str | None) -> dict[str, Any]:
    """Return the session metadata that identifies this process to other clients."""
    named = {"name": name} if name else {}
    return {**named, "host": socket.gethostname()[:MAX_HOSTNAME], "pid": os.getpid()}
