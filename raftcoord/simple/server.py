"""Blocking HTTP transport for the simple protocol."""

# `socket` would load the codec at the first request. A child that is forked meanwhile would wait
# forever for the module's lock.
import encodings.idna  # noqa: F401
import http.client
import json
import secrets
import time
from collections.abc import Callable
from datetime import timedelta
from functools import partial
from typing import Any, Final, TypeVar
from urllib.parse import urlencode, urlsplit

from raftcoord.errors import (
    ERRORS,
    LONGEST_REST,
    Malformed,
    NotReady,
    OutcomeUnknown,
    RaftcoordError,
)
from raftcoord.shared import arguments
from raftcoord.shared.cluster_name import OTHER_CLUSTER, ClusterName, descends_from
from raftcoord.shared.network import retry_after
from raftcoord.simple.backoff import PROXY, TRANSIENT
from raftcoord.simple.tls import tls_context

MAX_DURATION: Final = 86_400.0
"""Upper bound of `expire` and `timeout`, in seconds."""
_T = TypeVar("_T")


def duration(option: str, value: float | timedelta) -> float:
    """Return `timeout` or `expire` in seconds. Raises Malformed."""
    return arguments.seconds(option, value, positive=True, high=MAX_DURATION)


class Server:
    """A `backoff.Transport` to one URL, with a new connection for each request.

    For https, the server's certificate is verified against the file in RAFTCOORD_CA, or else
    against the system's trust store.

    Args:
        path: default for a URL without a path.
        cluster: the cluster that may execute the requests. If it has a name, each request follows
            one for the node's status.

    Raises:
        Malformed: the URL is not http or https, or the timeout is not a positive number.
    """

    def __init__(
        self, url: str, timeout: float | timedelta, path: str, cluster: ClusterName | None = None
    ) -> None:
        url = arguments.name("url", url)
        try:
            parts = urlsplit(url)
            port = parts.port
        except ValueError:
            parts, port = urlsplit(""), 0
        if parts.scheme not in ("http", "https") or not parts.hostname or port == 0:
            raise Malformed(
                f"{url!r} is not a valid URL", field="url", allowed="http://host:port/path"
            )
        self._url = url
        self._connection: Callable[..., http.client.HTTPConnection] = http.client.HTTPConnection
        if parts.scheme == "https":
            self._connection = partial(http.client.HTTPSConnection, context=tls_context())
        self._host = parts.hostname
        self._port = port
        self._path = path if parts.path in ("", "/") else parts.path
        self.timeout = duration("timeout", timeout)
        self._cluster = cluster or ClusterName()
        self._args = url, self.timeout, path, self._cluster

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle only the constructor arguments: a TLS context cannot be pickled."""
        return Server, self._args

    async def request(
        self, method: str, fields: dict[str, Any], conflict: type[RaftcoordError]
    ) -> dict[str, Any]:
        """See `Transport`. A proxy's error page is OutcomeUnknown.

        A failed connect is NotReady, and so is a node of another cluster: a load balancer may
        choose a better one for the retry.
        """
        connection = self._connection(self._host, self._port, timeout=self.timeout)
        try:
            self._connect(connection)
            if self._cluster.required is not None:
                self._check_cluster(connection)
            response, data = self._exchange(connection, method, fields)
        finally:
            connection.close()
        body = _body_of_node(response, data)
        if body is None:
            raise self._not_from_node(response)
        if response.status == http.client.OK:
            return body
        if body.get("reason") == OTHER_CLUSTER:
            raise NotReady(f"{self._url}: {body.get('detail')}", reason=OTHER_CLUSTER)
        raise _error(response.status, body, conflict)

    def _check_cluster(self, connection: http.client.HTTPConnection) -> None:
        """Raise an error that is safe to retry if the connection may lead to another cluster."""
        try:
            connection.request("GET", f"{self._path.rstrip('/').rpartition('/')[0]}/v1/status")
            response = connection.getresponse()
            status = _body_of_node(response, response.read()) or {}
        except (OSError, http.client.HTTPException) as error:
            text = f"{self._url} gave no answer: {error!r}"
            raise NotReady(text, reason="unreachable") from error
        if "cluster" not in status:
            if status and isinstance(
                failure := _error(response.status, status, NotReady), TRANSIENT
            ):
                raise failure
            return  # a proxy may forward only the simple protocol, which leaves the header
        if self._cluster.was_reached and descends_from(status, self._cluster.name):
            self._cluster.name = status["cluster"]
        if mismatch := self._cluster.mismatch(self._url, status):
            raise NotReady(mismatch, reason=OTHER_CLUSTER)
        self._cluster.name = status["cluster"]  # the header must name a stand-in by its own name
        self._cluster.was_reached = True

    def _not_from_node(self, response: http.client.HTTPResponse) -> OutcomeUnknown:
        media = response.headers.get_content_type()
        text = f"{self._url}: HTTP {response.status} ({media}) came from a proxy, not from a node"
        if location := response.getheader("Location"):
            text = f"{self._url} redirects to {location[:200]}; use the URL of a node"
        wait = retry_after(response.headers, time.time(), LONGEST_REST)
        fields = {"retry_after": wait} if wait else {}
        return OutcomeUnknown(f"{text}; it may have been executed", reason=PROXY, **fields)

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251 - it blocks, as its callers do

    def now(self) -> float:
        return time.monotonic()

    def uniform(self, least: float, most: float) -> float:
        # Not the shared generator: uWSGI does not reseed it in its forked workers.
        return secrets.SystemRandom().uniform(least, most)

    def value(self) -> str:
        """Return 128 random bits as hex."""
        return secrets.token_hex(16)

    def _connect(self, connection: http.client.HTTPConnection) -> None:
        try:
            connection.connect()
        except OSError as error:
            raise NotReady(
                f"{self._url} cannot be reached: {error}", reason="unreachable"
            ) from error

    def _exchange(
        self, connection: http.client.HTTPConnection, method: str, fields: dict[str, Any]
    ) -> tuple[http.client.HTTPResponse, bytes]:
        headers = self._cluster.headers()
        try:
            if method == "GET":
                connection.request("GET", f"{self._path}?{urlencode(fields)}", headers=headers)
            else:
                headers["Content-Type"] = "application/json"
                connection.request(method, self._path, json.dumps(fields), headers)
            response = connection.getresponse()
            return response, response.read()
        except (OSError, http.client.HTTPException) as error:
            raise OutcomeUnknown(
                f"{self._url} gave no answer: {error!r}", reason="no-answer"
            ) from error


def _body_of_node(response: http.client.HTTPResponse, data: bytes) -> dict[str, Any] | None:
    """Return the JSON body of a node's response, or None if the response came from a proxy.

    Nodes mark each response with Raftcoord-Revision. If a proxy removes that header, the standard
    fields identify the response. `{}` is accepted for test stubs.
    """
    try:
        body = json.loads(data)
    except ValueError:
        return None
    if not isinstance(body, dict):
        return None
    if response.status == http.client.OK:
        known = "state" in body or response.getheader("Raftcoord-Revision") is not None
    else:
        known = body.get("type") in ERRORS or body.get("status") == response.status
    return body if known or not body else None


def _error(status: int, body: dict[str, Any], conflict: type[RaftcoordError]) -> RaftcoordError:
    """Return the error for a response, by its problem type (RFC 9457) or else by its status."""
    detail = str(body.get("detail") or f"the server answered {status}")
    known = ERRORS.get(str(body.get("type")))
    if known is None:
        known = {409: conflict, 503: NotReady, 400: Malformed}.get(status, RaftcoordError)
    fields = {
        key: value
        for key, value in body.items()
        if key not in ("type", "title", "status", "detail", "self")
    }
    return known(detail, **fields)
