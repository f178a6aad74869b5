"""Program that imports a build of raftcoord, and forks a node for each connection.

Its argument is the descriptor of a listening socket. It exits when its standard input closes.

The client sends a request in JSON, and receives the node's process id and later its return code.
Each node has a monitor as its parent, which reaps the node only after the client has disconnected.
Until then, the client can signal that id without the risk that it has been reused.

This also runs under the released builds, so it may use only names that exist there.
"""

from __future__ import annotations

import ctypes
import gc
import json
import os
import select
import signal
import socket
import sys
import threading
from contextlib import suppress
from importlib import import_module
from typing import Any, NoReturn

MAX_REQUEST = 1 << 20
PR_SET_PDEATHSIG = 1


def fork() -> int:
    """Fork a child that is killed when this process exits."""
    parent = os.getpid()
    pid = os.fork()
    if pid == 0:
        ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
        if os.getppid() != parent:
            os._exit(1)
    return pid


def accept_in_child(listener: socket.socket) -> socket.socket:
    """Fork for each connection, and return it in the child. The server itself never returns."""
    while True:
        readable, _, _ = select.select([listener, sys.stdin], [], [])
        with suppress(ChildProcessError):
            while os.waitpid(-1, os.WNOHANG)[0]:
                pass
        if sys.stdin in readable:
            sys.exit()
        connection, _ = listener.accept()
        if fork() == 0:
            return connection
        connection.close()


def monitor(connection: socket.socket, *, node: int, client: int) -> NoReturn:
    """Report the node's id and return code, and kill the node if the client disconnects first."""

    def kill_on_disconnect() -> None:
        with suppress(ConnectionError):
            connection.recv(1)
        os.kill(node, signal.SIGKILL)

    killer = threading.Thread(target=kill_on_disconnect)
    killer.start()
    with suppress(ConnectionError, ProcessLookupError):  # the client has exited
        connection.send(b"%d" % node)
        end = os.waitid(os.P_PID, node, os.WEXITED | os.WNOWAIT)
        assert end is not None
        connection.send(b"%d" % (end.si_status if end.si_code == os.CLD_EXITED else -end.si_status))
        os.kill(client, signal.SIGCHLD)  # a supervisor polls its nodes only after this signal
    killer.join()
    os.waitpid(node, 0)
    os._exit(0)


def enter(request: dict[str, Any]) -> None:
    """Give this process the session, streams, folder and environment of a started node."""
    os.setsid()
    with open(os.devnull, "rb") as null, open(request["log"], "ab") as log:
        for number, file in enumerate((null, log, log)):
            os.dup2(file.fileno(), number)
    os.chdir(request["folder"])
    os.environ.clear()
    os.environ.update(request["environment"])


def main() -> None:
    cli = import_module("raftcoord.cli")
    cli.main.get_command(None, "serve")
    with suppress(ImportError):
        import_module("uvloop")
    gc.freeze()  # otherwise, a node's first collection would copy all shared pages

    with socket.socket(fileno=int(sys.argv[1])) as listener:
        connection = accept_in_child(listener)
    with connection:
        request = json.loads(connection.recv(MAX_REQUEST))
        if node := fork():
            monitor(connection, node=node, client=request["client"])
    enter(request)
    cli.main(request["arguments"], prog_name="raftcoord")


if __name__ == "__main__":
    main()
