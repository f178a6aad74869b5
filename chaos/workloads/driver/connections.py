"""Sends requests over one keep-alive connection per node."""

from __future__ import annotations

import http.client
import socket
import time
from collections.abc import Mapping
from contextlib import closing, suppress

from chaos.workloads.driver import etcd
from chaos.workloads.driver.requests import Request
from chaos.workloads.driver.responses import ObservedResult, parse_events, parse_response
from cluster.harness.connect import PLAINTEXT, ConnectOptions, is_closed

HOST = "127.0.0.1"


class Connections:
    """One agent's connections. Not thread-safe.

    Args:
        ports: each node's local port or "host:port".
        connect: connection options.
    """

    def __init__(self, ports: Mapping[str, int | str], connect: ConnectOptions = PLAINTEXT) -> None:
        self._connect = connect
        self._addresses = {
            node: port if isinstance(port, str) else f"{HOST}:{port}"
            for node, port in ports.items()
        }
        self._open: dict[str, http.client.HTTPConnection] = {}

    def ask(self, node: str, request: Request, timeout: float) -> ObservedResult:
        """Send a request and wait for the response, with `timeout` seconds per socket operation."""
        try:
            connection = self._connected(node, timeout)
        except OSError as error:
            return ObservedResult("never-sent", why=f"no connection: {error}")
        try:
            headers = {**request.headers, **self._connect.headers}
            connection.request(request.method, request.path, request.body or None, headers)
            sock = connection.sock  # the connection forgets it if the response will close it
            response = connection.getresponse()
            if request.listen and response.status == 200:
                body = _read_for(request.listen, response, sock)
                self._drop(node)
                return etcd.parse_watch(body) if request.is_etcd else parse_events(body)
            body = response.read()
        except (OSError, http.client.HTTPException) as error:
            # Once sending has started, the request may have been executed.
            self._drop(node)
            return ObservedResult("unknown", why=f"{type(error).__name__}: {error}")
        if response.will_close:
            self._drop(node)
        if request.is_etcd:
            return etcd.parse_response(response.status, body)
        return parse_response(response.status, response.getheader("Raftcoord-Revision"), body)

    def close(self) -> None:
        for node in list(self._open):
            self._drop(node)

    def _connected(self, node: str, timeout: float) -> http.client.HTTPConnection:
        connection = self._open.get(node)
        if connection is not None and is_closed(connection):
            self._drop(node)
            connection = None
        if connection is None:
            connection = self._connect.connection(self._addresses[node], timeout)
            connection.connect()
            self._open[node] = connection
        connection.sock.settimeout(timeout)
        return connection

    def _drop(self, node: str) -> None:
        self._open.pop(node).close()


def _read_for(seconds: float, response: http.client.HTTPResponse, sock: socket.socket) -> bytes:
    """Read a stream until the time is over or its connection ends."""
    until, body = time.monotonic() + seconds, bytearray()
    with closing(response), suppress(OSError, http.client.HTTPException):
        while (left := until - time.monotonic()) > 0:
            sock.settimeout(left)
            if not (data := response.read1()):
                break
            body += data
    return bytes(body)
