"""HTTP connections to nodes: plaintext, or TLS with a credential."""

from __future__ import annotations

import http.client
import json
import select
import ssl
from collections.abc import Mapping
from contextlib import closing
from dataclasses import dataclass
from functools import lru_cache
from typing import Any


@dataclass(frozen=True)
class ConnectOptions:
    """Options for connecting to the nodes.

    Args:
        secure: use TLS.
        ca: PEM file of the certificate authority; empty for the system's defaults.
        credential: bearer credential; empty for none.
    """

    secure: bool = False
    ca: str = ""
    credential: str = ""

    @property
    def headers(self) -> dict[str, str]:
        """Headers to send with every request."""
        return {"Authorization": f"Bearer {self.credential}"} if self.credential else {}

    def url(self, address: str) -> str:
        """Return the URL of "host:port"."""
        return f"{'https' if self.secure else 'http'}://{address}"

    def connection(self, address: str, timeout: float) -> http.client.HTTPConnection:
        """Return an unopened connection to "host:port". Raises OSError if `ca` is unreadable."""
        if not self.secure:
            return http.client.HTTPConnection(address, timeout=timeout)
        return http.client.HTTPSConnection(address, timeout=timeout, context=_tls_context(self.ca))

    def request(
        self,
        method: str,
        address: str,
        path: str,
        body: object = None,
        *,
        headers: Mapping[str, str] = {},
        timeout: float,
    ) -> tuple[int, bytes]:
        """Send one request with the credential, and return the response's status and body.

        Args:
            body: a value to send as JSON; None for no body.
            headers: additional headers.
            timeout: seconds for each socket operation.
        """
        data = None if body is None else json.dumps(body)
        content_type = {} if body is None else {"Content-Type": "application/json"}
        with closing(self.connection(address, timeout)) as connection:
            connection.request(method, path, data, {**content_type, **self.headers, **headers})
            response = connection.getresponse()
            return response.status, response.read()

    def fetch_json(
        self,
        method: str,
        address: str,
        path: str,
        body: bytes | None = None,
        *,
        headers: Mapping[str, str] = {},
        timeout: float,
    ) -> Any:
        """Return the JSON body of a successful response, or None after any failure.

        Args:
            body: a JSON document.
            headers: additional headers. The credential is sent only if they contain it.
            timeout: seconds for each socket operation.
        """
        connection = self.connection(address, timeout)
        content_type = {} if body is None else {"Content-Type": "application/json"}
        try:
            connection.request(method, path, body, {**content_type, **headers})
            response = connection.getresponse()
            return json.loads(response.read()) if response.status < 300 else None
        except (OSError, http.client.HTTPException, ValueError):
            return None
        finally:
            connection.close()

    def status(self, address: str, timeout: float) -> dict[str, Any]:
        """Return /v1/status of the node at "host:port", or an empty dict on failure."""
        status = self.fetch_json("GET", address, "/v1/status", timeout=timeout)
        return status if isinstance(status, dict) else {}


PLAINTEXT = ConnectOptions()
"""No TLS and no authentication."""


@lru_cache(8)
def _tls_context(ca: str) -> ssl.SSLContext:
    return ssl.create_default_context(cafile=ca or None)


def is_closed(connection: http.client.HTTPConnection) -> bool:
    """Return whether the peer has closed an idle connection."""
    wire = connection.sock
    if not select.select([wire], [], [], 0)[0]:
        return False
    if not isinstance(wire, ssl.SSLSocket):
        return True
    # The readable data may be just a TLS session ticket.
    wire.settimeout(0)
    try:
        wire.recv(1)
    except ssl.SSLWantReadError:
        return False
    except OSError:
        pass
    return True
