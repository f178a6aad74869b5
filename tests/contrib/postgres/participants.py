"""Participants that record their work in the table `effects`."""

import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import psycopg

from raftcoord.client import Message, receive
from raftcoord.contrib import sql
from tests.contrib.harness.servers import Server

INSERT = "insert into effects (number, participant, action) values (%s, %s, %s)"


def apply(
    db: psycopg.Connection, message: Message, during: Callable[[], object] = lambda: None
) -> sql.StepResponse:
    """Execute a request. The participant named by `meta["refuses"]` refuses after its work."""
    with sql.step(db, message) as step:
        for action in ("do", "undo", "confirm"):
            if getattr(step, action):
                values = message.meta.get("number", 0), message.participant, action
                ((step.result,),) = db.execute(f"{INSERT} returning id", values)
        during()
        if step.do and message.meta.get("refuses") == message.participant:
            step.refuse("sold out")
    return step.response


def effects(server: Server) -> dict[tuple[int, str], str]:
    """Return the actions in order, by `meta["number"]` and participant."""
    query = "select number, participant, string_agg(action, ' ' order by id) from effects"
    return {(number, name): done for number, name, done in server.do(f"{query} group by 1, 2")}


def serving(
    secret: bytes, handle: Callable[[Message], sql.StepResponse]
) -> AbstractContextManager[str]:
    """Serve signed requests, and yield the URL."""
    return listening(lambda headers, body: handle(receive(headers, body, secret)))


@contextmanager
def listening(respond: Callable[[Any, bytes], sql.StepResponse]) -> Iterator[str]:
    """Pass the headers and body of each request to a function, and yield the URL."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["Content-Length"]))
            response = respond(self.headers, body)
            with suppress(ConnectionError):  # the leader was killed
                self.send_response_only(response.status)
                self.end_headers()
                self.wfile.write(response.body)

    class Listener(ThreadingHTTPServer):
        request_queue_size = 512

    with Listener(("127.0.0.1", 0), Handler) as listener:
        threading.Thread(target=listener.serve_forever, args=(0.01,)).start()
        try:
            yield f"http://127.0.0.1:{listener.server_port}/"
        finally:
            listener.shutdown()
