"""`raftcoord status`: one line for each node."""

import json
import os
import ssl
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import Any

import click

from raftcoord.cli.common import AS_JSON, CLIENT_NAME, NODES, fail, get, getter, show, tls_options
from raftcoord.client import Client, Unavailable
from raftcoord.client.transport.addresses import (
    CREDENTIAL,
    check_credential,
    create_tls_context,
    parse_addresses,
)
from raftcoord.client.transport.stream import HEADERS
from raftcoord.errors import CallerError, RaftcoordError, Unauthenticated

TIMEOUT = 1.0
"""Seconds to wait for one node."""


@click.command()
@NODES
@CLIENT_NAME
@tls_options
@AS_JSON
def status(nodes: str, ca: str | None, as_json: bool) -> None:
    """Show each node's role, leader, revision and problems."""
    found, code = [], 69
    problems: dict[str, None] = {}
    try:
        urls = parse_addresses(nodes)
        tls = create_tls_context(ca, urls)
        credential = check_credential(os.environ.get(CREDENTIAL))
    except RaftcoordError as error:
        fail(error)
    read = partial(_read, ca=ca, tls=tls, credential=credential)
    for url in urls:
        try:
            record = read(url, "/v1/status")
            problems |= dict.fromkeys(_cluster_problems(read, url))
            found.append(record)
            code = 0
        except RaftcoordError as error:
            refused = isinstance(error, CallerError)  # the node itself is up
            role = "refuses" if refused else "does not answer"
            found.append({"node": url, "role": role, "problem": error.detail})
            if refused and code:
                code = error.exit_code
    columns = {
        "node": getter("node"),
        "role": getter("role"),
        "leader": getter("leader"),
        "term": getter("term"),
        "revision": getter("revision"),
        "ready": getter("ready"),
        "alarms": lambda record: len(record.get("alarms", ())),
        "problem": _problem,
    }
    show(found, as_json, columns)
    for problem in () if as_json else problems:
        click.echo(f"! {problem}")
    if code:
        raise SystemExit(code)


def _cluster_problems(read: Callable[[str, str], Any], url: str) -> list[str]:
    """Return the problems that a node reports. Raises Unauthenticated, unlike /v1/status."""
    try:
        return list(read(url, "/v1/cluster")["problems"])
    except Unauthenticated:
        raise
    except RaftcoordError:  # the caller may lack the permission
        return []


def _problem(record: dict[str, Any]) -> str | None:
    if record.get("cut_off"):
        return "cannot reach a majority: this may be out of date"
    return record.get("problem")


def _read(
    url: str, path: str, *, ca: str | None, tls: ssl.SSLContext | None, credential: str | None
) -> Any:
    """Return a node's response to a GET request. Raises RaftcoordError.

    The standard library handles a node that is up or down, because importing aiohttp would double
    the command's run time. A `Client` retries and explains all other cases.
    """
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
            return json.load(response)
    with Client(url, retry_timeout=TIMEOUT, ca=ca) as client:
        return get(client, path)
