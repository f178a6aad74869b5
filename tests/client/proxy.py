"""A reverse proxy that fails as real ones do, between a client and a node."""

from __future__ import annotations

import http.client
import select
import socket
import struct
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Final, Self

PAGE: Final = b"<html><body>Something went wrong</body></html>"
_HTML: Final = {"Content-Type": "text/html"}
LOST: Final = ("error page", "login page", "redirect", "limited", "empty", "truncated", "reset")
"""Faults after which the node has executed the request. After `unsent`, it has not."""
Plan = Callable[[str, str], str | None]
"""Returns the fault, if any, for a request's method and path."""


class FaultyProxy:
    """A threaded proxy on a free port.

    Args:
        node: host:port that requests are forwarded to.
        sockets: treatment of WebSockets: `declined`, `broken` or `open`.

    Attributes:
        plan: see `Plan`.
        requests: method and path of each request received.
        host: Host header sent to the node. Defaults to the node's address.
        timeout: seconds after which a request without a response gets 504.
        late: a request with the fault "late" gets an error page, and is forwarded once this is set.
        twice: number of upcoming requests to forward twice, returning the second response.
    """

    def __init__(self, node: str, sockets: str = "declined") -> None:
        self.node = self.host = node
        self.sockets = sockets
        self.twice = 0
        self.timeout = 60.0
        self.late = threading.Event()
        self.plan: Plan = lambda method, path: None
        self.requests: list[tuple[str, str]] = []
        self._server = _Server(("127.0.0.1", 0), _Handler)
        self._server.daemon_threads = True
        self._server.block_on_close = False
        self._server.proxy = self  # type: ignore[attr-defined]
        self._thread = threading.Thread(target=self._server.serve_forever, args=(0.01,))
        self._thread.start()
        self.address = f"127.0.0.1:{self._server.server_port}"

    def fail_first(self, fault: str) -> None:
        """Let each request fail once, and succeed when it is sent again."""
        seen = set[tuple[str, str]]()

        def plan(method: str, path: str) -> str | None:
            is_new = (method, path) not in seen
            seen.add((method, path))
            return fault if is_new else None

        self.plan = plan

    def fail_writes(self, fault: str) -> None:
        """Let everything but reads fail from now on."""
        self.plan = lambda method, path: None if method == "GET" else fault

    def work(self) -> None:
        """Forward everything."""
        self.plan = lambda method, path: None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.late.set()
        self._server.shutdown()
        self._server.server_close()
        self._thread.join()


class _Server(ThreadingHTTPServer):
    def handle_error(self, request: Any, client_address: Any) -> None:
        """Stay quiet if a client disconnected before its response."""
        if not isinstance(sys.exception(), OSError):
            super().handle_error(request, client_address)


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, format: str, *args: Any) -> None:  # noqa: A002
        """Print nothing."""

    def do_GET(self) -> None:
        """Forward a request, injecting the planned fault."""
        proxy: FaultyProxy = self.server.proxy  # type: ignore[attr-defined]
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        path = self.path.partition("?")[0]
        if path == "/v1/stream":
            self._upgrade(proxy)
            return
        proxy.requests.append((self.command, path))
        fault = proxy.plan(self.command, path)
        if fault == "unsent":
            self._respond(502, _HTML, PAGE)
            return
        if fault == "late":
            self._respond(502, {**_HTML, "Connection": "close"}, PAGE)
            proxy.late.wait()
        hop = ("host", "connection")
        headers = {name: text for name, text in self.headers.items() if name.lower() not in hop}
        copies, proxy.twice = 1 + (proxy.twice > 0), max(proxy.twice - 1, 0)
        for copy in range(copies):
            time.sleep(0.3 * copy)
            node = http.client.HTTPConnection(proxy.node, timeout=proxy.timeout)
            node.request(self.command, self.path, body, {**headers, "Host": proxy.host})
            try:
                response = node.getresponse()
            except TimeoutError:
                node.close()
                self._respond(504, _HTML, PAGE)
                return
        # A proxy may replace headers such as Server, but not those that it does not know.
        kept = {
            name: text
            for name, text in response.getheaders()
            if name.lower() not in ("server", "date", "content-length", "connection")
        }
        if fault == "late":
            response.read()
            proxy.late.clear()
        elif "event-stream" in kept.get("Content-Type", ""):
            self._stream(response, kept)
        else:
            self._fail(fault, response.status, kept, response.read())
        node.close()

    do_POST = do_PUT = do_DELETE = do_GET

    def _fail(self, fault: str | None, status: int, headers: dict[str, str], data: bytes) -> None:
        if fault == "error page":
            self._respond(502, _HTML, PAGE)
        elif fault == "login page":
            self._respond(200, _HTML, PAGE)
        elif fault == "redirect":
            self._respond(302, {**_HTML, "Location": "https://login.example/"}, b"")
        elif fault == "limited":
            self._respond(429, {**_HTML, "Retry-After": "0"}, PAGE)
        elif fault == "empty":
            self._respond(status, headers, b"")
        elif fault == "truncated":
            self._respond(status, headers, data, cut=len(data) // 2)
        elif fault == "reset":
            self._reset()
        elif fault == "slow":
            time.sleep(1.0)
            with suppress(OSError):
                self._respond(status, headers, data)
        else:
            assert fault is None, fault
            self._respond(status, headers, data)

    def _respond(
        self, status: int, headers: dict[str, str], data: bytes, cut: int | None = None
    ) -> None:
        self.send_response(status)
        for name, text in {**headers, "Content-Length": str(len(data))}.items():
            self.send_header(name, text)
        self.end_headers()
        self.wfile.write(data[:cut])
        self.close_connection = self.close_connection or cut is not None

    def _reset(self) -> None:
        self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.close_connection = True

    def _stream(self, response: http.client.HTTPResponse, headers: dict[str, str]) -> None:
        self.send_response(response.status)
        for name, text in {**headers, "Connection": "close"}.items():
            self.send_header(name, text)
        self.end_headers()
        with suppress(OSError):
            while data := response.read1(65_536):
                self.wfile.write(data)
        self.close_connection = True

    def _upgrade(self, proxy: FaultyProxy) -> None:
        if proxy.sockets == "declined":  # as a proxy that drops the Upgrade header
            self._respond(400, _HTML, b"")
        elif proxy.sockets == "broken":
            self._reset()
        else:
            host, port = proxy.node.split(":")
            self.headers.replace_header("Host", proxy.host)
            head = "".join(f"{name}: {text}\r\n" for name, text in self.headers.items())
            with socket.create_connection((host, int(port))) as node:
                node.sendall(f"GET {self.path} HTTP/1.1\r\n{head}\r\n".encode())
                self._tunnel(node)
            self.close_connection = True

    def _tunnel(self, node: socket.socket) -> None:
        ways = {node: self.connection, self.connection: node}
        with suppress(OSError):
            while True:
                for ready in select.select(list(ways), [], [])[0]:
                    data = ready.recv(65_536)
                    if not data:
                        return
                    ways[ready].sendall(data)
