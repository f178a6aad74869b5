"""Requests to each node for what it knows itself. A `Client` would prefer the leader."""

import json
import ssl
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import dataclass, field
from functools import partial
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import Any

from raftcoord.cli.cluster.reports import most_informative
from raftcoord.cli.shared.common import get
from raftcoord.cli.shared.old_nodes import require_supported
from raftcoord.client import Client, Unavailable
from raftcoord.client.errors import require_cluster
from raftcoord.client.extensions import settings_of
from raftcoord.client.transport.addresses import File, create_tls_context
from raftcoord.client.transport.stream import HEADERS
from raftcoord.errors import Forbidden, RaftcoordError, Unauthenticated
from raftcoord.shared.cluster_name import ClusterName

TIMEOUT = 1.0
"""Seconds to wait for one node."""
IS_NAMESAKE = "belongs to another cluster of the same name"

View = dict[str, Any]
"""A node's response to /v1/status or /v1/cluster."""


@dataclass(frozen=True)
class _Answer:
    """The response at one URL."""

    url: str
    view: View

    @property
    def address(self) -> str:
        return self.url.partition("://")[2]

    def may_share_cluster(self, other: "_Answer") -> bool:
        """Return whether both nodes can belong to one cluster."""
        if self.view["cluster"] != other.view["cluster"]:
            return False
        # A node that has not received its cluster's log yet knows no origin.
        ours, theirs = self.view["origin"], other.view["origin"]
        return not ours or not theirs or ours == theirs


@dataclass
class Responses:
    """The responses of a cluster's nodes to one request.

    Attributes:
        views: the response of each node, by its id.
        errors: the error at each address (host:port) that gave no response of this cluster.
        nodes: the id of the node that responded at each other address.
        foreign: the name of the cluster at each URL that belongs to one with another name.
        namesakes: the URLs that belong to another cluster of the same name.
    """

    views: dict[str, View] = field(default_factory=dict)
    errors: dict[str, RaftcoordError] = field(default_factory=dict)
    nodes: dict[str, str] = field(default_factory=dict)
    foreign: dict[str, str] = field(default_factory=dict)
    namesakes: list[str] = field(default_factory=list)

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

    def _leave_out(self, answer: _Answer) -> None:
        """Record that the answer is from another cluster than `views`."""
        url, name = answer.url, answer.view["cluster"]
        if name == self.freshest()["cluster"]:
            self.namesakes.append(url)
            self.errors[answer.address] = Unavailable(f"{url} {IS_NAMESAKE}")
        else:
            self.foreign[url] = name
            self.errors[answer.address] = Unavailable(f"{url} belongs to cluster {name}")


def _sort_out(
    answers: Sequence[_Answer], errors: Mapping[str, RaftcoordError], given: Collection[str]
) -> Responses:
    """Choose one cluster, and separate its responses from the others.

    The first answer decides the name. Among clusters of that name, one at a given URL comes first,
    then one with a leader, then the one with the most answers.

    Args:
        errors: the error at each URL without an answer.
        given: the URLs from --nodes.
    """
    responses = Responses()
    for url, error in errors.items():
        responses.errors[url.partition("://")[2]] = error
        if error.fields.get("reason") == "foreign" and "cluster" in error.fields:
            responses.foreign[url] = error.fields["cluster"]

    def rank(answer: _Answer) -> tuple[bool, bool, bool, int]:
        has_name = answer.view["cluster"] == answers[0].view["cluster"]
        has_leader = answer.view["leader"] is not None
        support = sum(map(answer.may_share_cluster, answers))
        return has_name, answer.url in given, has_leader, support

    chosen: list[_Answer] = []
    for answer in sorted(answers, key=rank, reverse=True):
        if all(map(answer.may_share_cluster, chosen)):
            chosen.append(answer)
            responses.views.setdefault(answer.view["node"], answer.view)
            responses.nodes[answer.address] = answer.view["node"]
        else:
            responses._leave_out(answer)
    return responses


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
        read = partial(
            read_node, url, ca=settings.ca, tls=tls, credential=settings.credential.value
        )
        try:
            view: View = read(path)
            require_supported(view, read)
        except RaftcoordError as error:
            return error
        return view

    answers: list[_Answer] = []
    errors: dict[str, RaftcoordError] = {}
    responses, asked, urls = Responses(), set[str](), sorted(settings.urls)
    while urls:
        with ThreadPoolExecutor(len(urls)) as workers:
            for url, view in zip(urls, workers.map(ask, urls), strict=True):
                if isinstance(view, RaftcoordError):
                    errors[url] = view
                else:
                    answers.append(_Answer(url, view))
        responses = _sort_out(answers, errors, settings.urls)
        asked.update(urls)
        listed = [pair for view in responses.views.values() for pair in members(view).items()]
        missing = {f"{scheme}://{http}" for name, http in listed if name not in responses.views}
        urls = sorted(missing - asked)
    # Another cluster does not know the credential, but shows its status without one.
    ours = [answer for answer in answers if answer.address in responses.nodes]
    for url in sorted(errors) if ours else ():
        if isinstance(errors[url], Unauthenticated | Forbidden):
            status = ask(url, "/v1/status")
            if isinstance(status, dict):
                answer = _Answer(url, status)
                if not all(map(answer.may_share_cluster, ours)):
                    responses._leave_out(answer)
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
        try:
            return get(client, path)
        except Unavailable as error:
            if error.fields.get("reason") != "unreachable":
                raise
            # Every caller names the address itself.
            cause = error.detail.removeprefix(f"no node of {url} answers: ")
            raise Unavailable(cause.removeprefix(f"{url}: "), **error.fields) from error
