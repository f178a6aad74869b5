"""A payment provider on loopback, which treats each card as `kind_of` describes.

It prints its URL, and then responds to each command on its standard input with a line of JSON:

- `hold`, `release`: begin and end a time in which it charges, but withholds the responses.
- `held`: the orders whose responses it withholds.
- `books`: the orders of its charges, refunds and mails, and the number of lost responses.
"""

import json
import sys
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any


class Provider(ThreadingHTTPServer):
    """The server and its books, which hold an order for each idempotency key."""

    request_queue_size = 128

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.lock = threading.Lock()
        self.charges: dict[str, int] = {}
        self.refunds: dict[str, int | None] = {}
        self.mails: dict[str, int] = {}
        self.lost = 0
        self.held: list[int] = []
        self.responds = threading.Event()
        self.responds.set()

    def charge(self, key: str, order: int, card: str) -> int | None:
        """Return the status of the response, or None if that is lost."""
        with self.lock:
            if key in self.refunds:  # the refund has overtaken this request
                return 409
            if card == "declined":
                return 402
            is_first = key not in self.charges
            self.charges[key] = order
            if card in ("silent", "hanging") or (card == "lossy" and is_first):
                self.lost += 1
                return None
            if not self.responds.is_set():
                self.held.append(order)
        self.responds.wait()
        return 200

    def obey(self, command: str) -> Any:
        with self.lock:
            if command == "hold":
                self.held.clear()
                self.responds.clear()
            elif command == "release":
                self.responds.set()
            elif command == "books":
                return {
                    "charges": list(self.charges.values()),
                    "refunds": list(filter(None, self.refunds.values())),
                    "mails": list(self.mails.values()),
                    "lost": self.lost,
                }
            return self.held.copy()


class Handler(BaseHTTPRequestHandler):
    server: Provider

    def do_PUT(self) -> None:
        body = self._body()
        if (status := self.server.charge(self.path, **body)) is not None:
            self._respond(status)
        elif body["card"] == "hanging":
            self.rfile.read()  # until the worker gives up

    def do_DELETE(self) -> None:
        with self.server.lock:
            self.server.refunds.setdefault(self.path, self.server.charges.pop(self.path, None))
        self._respond(200)

    def do_POST(self) -> None:
        order = self._body()["order"]
        with self.server.lock:
            self.server.mails[self.path] = order
        self._respond(200)

    def _body(self) -> Any:
        return json.loads(self.rfile.read(int(self.headers["Content-Length"])))

    def _respond(self, status: int) -> None:
        with suppress(OSError):  # the worker was killed
            self.send_response_only(status)
            self.end_headers()


def main() -> None:
    provider = Provider()
    threading.Thread(target=provider.serve_forever, daemon=True).start()
    print(f"http://127.0.0.1:{provider.server_port}", flush=True)
    for line in sys.stdin:
        print(json.dumps(provider.obey(line.strip())), flush=True)


if __name__ == "__main__":
    main()
