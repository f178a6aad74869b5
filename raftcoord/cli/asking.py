"""Requests to each node for what it knows itself. A `Client` would prefer the leader."""

import json
import ssl
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import dataclass, field
from functools import partial
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import Any

from raftcoord.cli.common import get
from raftcoord.cli.reports import most_informative
from raftcoord.client import Client, Unavailable
from raftcoord.client.errors import require_cluster
from raftcoord.client.extensions import settings_of
from raftcoord.client.transport.addresses import File, create_tls_context
from raftcoord.client.transport.stream import HEADERS
from raftcoord.cluster_name import ClusterName
from raftcoord.errors import Forbidden, RaftcoordError, Unauthenticated

TIMEOUT = 1.0
"""Seconds to wait for one node."""

View = dict[str, Any]
"""A node's response to /v1/status or /v1/cluster."""


@dataclass
class Responses:
    """The responses of a cluster's nodes to one request.

    Attributes:
        views: the response of each node, by its id.
        errors: the error at each address (host:port) that gave no response of this cluster.
        nodes: the id of the node that responded at each other address.
        foreign: the name of the cluster at each URL that belongs to another one.
    """

    views: dict[str, View] = field(default_factory=dict)
    errors: dict[str, RaftcoordError] = field(default_factory=dict)
    nodes: dict[str, str] = field(default_factory=dict)
    foreign: dict[str, str] = field(default_factory=dict)

    def require_any(self) -> None:
        """Raise the most informative error if no node responded."""
        if not self.views:
            error = most_informative(list(self.errors.values()))
            if isinstance(error, Unavailable):
                text = f"no node of {', '.join(self.errors)} answers: {error.detail}"
                raise Unavailable(text, **error.fields)
            raise error

    def freshest(self) -> View:
        """Return the current leader's view if there is one, and otherwise the most recent."""
        return max((self.views[name] for name in sorted(self.views)), key=_freshness)

    def error_at(self, address: str) -> RaftcoordError:
        """Return why the member with this address is not among `views`."""
        if address in self.errors:
            return self.errors[address]
        return Unavailable(f"{self.nodes[address]} answers at {address} instead")

    def _add(self, url: str, view: View | RaftcoordError) -> None:
        address = url.partition("://")[2]
        if isinstance(view, RaftcoordError):
            self.errors[address] = view
            if view.fields.get("reason") == "foreign" and "cluster" in view.fields:
                self.foreign[url] = view.fields["cluster"]
        elif view["cluster"] == next(iter(self.views.values()), view)["cluster"]:
            self.views.setdefault(view["node"], view)
            self.nodes[address] = view["node"]
        else:
            self.foreign[url] = view["cluster"]
            self.errors[address] = Unavailable(f"{url} belongs to cluster {view['cluster']}")


def ask_members(
    client: Client, path: str, members: Callable[[View], Mapping[str, str]]
) -> Responses:
    """Send a GET request to the client's nodes, and to every member that a response lists.

    Args:
        members: returns the HTTP address of each member that a response lists, by id.
    """
    settings = settings_of(client)
    scheme = settings.urls[0].partition("://")[0]
    tls = create_tls_context(settings.ca, settings.urls)

    def ask(url: str, path: str = path) -> View | RaftcoordError:
        try:
            view: View = read_node(
                url, path, ca=settings.ca, tls=tls, credential=settings.credential.value
            )
        except RaftcoordError as error:
            return error
        return view

    responses, asked, urls = Responses(), set[str](), sorted(settings.urls)
    while urls:
        with ThreadPoolExecutor(len(urls)) as workers:
            for url, view in zip(urls, workers.map(ask, urls), strict=True):
                responses._add(url, view)
        asked.update(urls)
        listed = [pair for view in responses.views.values() for pair in members(view).items()]
        missing = {f"{scheme}://{http}" for name, http in listed if name not in responses.views}
        urls = sorted(missing - asked)
    # Another cluster does not know the credential, but shows its status without one.
    for url in sorted(asked) if responses.views else ():
        if isinstance(responses.errors.get(url.partition("://")[2]), Unauthenticated | Forbidden):
            status = ask(url, "/v1/status")
            if isinstance(status, dict) and status["cluster"] != responses.freshest()["cluster"]:
                responses._add(url, status)
    return responses


def _freshness(view: View) -> tuple[bool, int, bool]:
    """Return a sort key. A deposed leader may not know yet, so the term counts before the role."""
    return view["leader"] is not None, view["term"], view["leader"] == view["node"]


def read_node(
    url: str, path: str, *, ca: File, tls: ssl.SSLContext | None, credential: str | None
) -> Any:
    """Return a node's response to /v1/status or /v1/cluster.

    The standard library handles a node that is up or down, because importing aiohttp would double
    the command's run time. A `Client` retries and explains all other cases.

    Raises:
        Misused: the node does not belong to the cluster in RAFTCOORD_CLUSTER_NAME.
        RaftcoordError: it is unreachable, or rejects the request.
    """
    expected = ClusterName.of(None)
    scheme, _, address = url.partition("://")
    connect = partial(HTTPSConnection, context=tls) if scheme == "https" else HTTPConnection
    headers = HEADERS | ({"Authorization": f"Bearer {credential}"} if credential else {})
    with (
        suppress(OSError, HTTPException, ValueError),
        closing(connect(address, timeout=TIMEOUT)) as connection,
    ):
        try:
            connection.connect()
        except (ConnectionRefusedError, TimeoutError) as error:
            raise Unavailable(f"cannot connect: {error.strerror or 'timed out'}") from error
        connection.request("GET", path, headers=headers)
        response = connection.getresponse()
        if response.status == 200 and "Raftcoord-Revision" in response.headers:
            view = json.load(response)
            require_cluster(expected, url, view)
            return view
    with Client(url, retry_timeout=TIMEOUT, ca=ca, credential=credential) as client:
        return get(client, path)
