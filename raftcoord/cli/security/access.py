"""`raftcoord access`: manage access control."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any, get_args
from urllib.parse import quote

import click

from raftcoord.cli.security.credential_files import credential_output
from raftcoord.cli.shared.common import (
    AS_JSON,
    OFFLINE,
    PLAINTEXT,
    duration,
    fail,
    get,
    getter,
    pages,
    show,
    with_client,
)
from raftcoord.client import Client
from raftcoord.client.extensions import request
from raftcoord.commands.access import VERBS, AccessBounds
from raftcoord.errors import AccessOpen, OutcomeUnknown, RaftcoordError
from raftcoord.server.config.config import load
from raftcoord.server.handling.auth import operator_credential
from raftcoord.shared.inputs import format_duration
from raftcoord.shared.kinds import Kind

_OUTPUT = click.option(
    "--output",
    type=click.Path(dir_okay=False, path_type=Path),
    metavar="FILE",
    help="Write the credential to a file that only you can read. Refuses one that is not empty.",
)
_ALLOW = click.option(
    "--allow",
    "rules",
    multiple=True,
    help='A rule of verb, kind and optional prefix, such as "write locks orders/"; repeatable.'
    f" The kinds are {', '.join(get_args(Kind))}.",
)


@click.group()
def access() -> None:
    """Manage identities, roles and credentials."""


@access.command()
@click.argument("identity", default="admin")
@_OUTPUT
@with_client
def begin(client: Client, identity: str, output: Path | None) -> None:
    """Enable access control and print the first credential.

    IDENTITY (default: admin) gets all permissions. From now on every client must authenticate.
    --output also replaces a file that has the operator credential, as from `deploy init`.
    """
    with credential_output(output, replaces_operator=True) as write:
        write(_begin(client, identity))


def _begin(client: Client, identity: str) -> str:
    try:
        found = request(client, "POST", "/v1/access:begin", {"identity": identity}, once=True)
    except OutcomeUnknown as error:
        text = (
            f"{error.detail}; if the cluster now requires credentials, create one with the"
            " credential that `raftcoord access operator` prints"
        )
        raise OutcomeUnknown(text, **error.fields) from error
    return str(found.value["credential"])


@access.command()
@click.argument("name")
@_ALLOW
@_OUTPUT
@with_client
def add(client: Client, name: str, rules: tuple[str, ...], output: Path | None) -> None:
    """Admit an application: create a role and an identity called NAME, and print a credential.

    Changes no existing role or identity. If both already are as asked, adds a further credential.
    """
    if not rules:
        raise click.UsageError("name what it may do, such as --allow 'write locks orders/'")
    wanted: dict[str, dict[str, Any]] = {
        "roles": {"rules": [_rule(text) for text in rules]},
        "identities": {"roles": [name]},
    }
    with credential_output(output) as write:
        if not get(client, "/v1/access")["begun"]:
            raise AccessOpen("access control is off: first run `raftcoord access begin`")
        missing = [kind for kind, body in wanted.items() if not _exists(client, kind, name, body)]
        for kind in missing:
            path = f"/v1/{kind}/{quote(name, safe='')}"
            request(client, "PUT", path, wanted[kind], if_absent=True)
        write(_new_credential(client, name, {}))


def _exists(client: Client, kind: str, name: str, body: Mapping[str, Any]) -> bool:
    """Return whether a role or an identity exists. Raises UsageError if it differs from `body`."""
    found = next((one for one in pages(client, kind) if one["name"] == name), None)
    if found is not None and _rights(found) != _rights(body):
        raise click.UsageError(
            f"{name} already exists with other rights, so nothing was changed: choose another"
            " name, or use `access role`, `access identity` and `access credential`"
        )
    return found is not None


def _rights(record: Mapping[str, Any]) -> set[str]:
    """Return the rules of a role, or the roles of an identity."""
    return {*map(_rule_text, record.get("rules", ())), *record.get("roles", ())}


def _rule_text(rule: Mapping[str, str]) -> str:
    return " ".join(filter(None, map(rule.get, ("verb", "kind", "prefix"))))


def _new_credential(client: Client, identity: str, body: Mapping[str, float]) -> str:
    path = f"/v1/identities/{quote(identity, safe='')}/credentials"
    return str(request(client, "POST", path, body, once=True).value["credential"])


@access.command("ls")
@AS_JSON
@with_client
def list_identities(client: Client, as_json: bool) -> None:
    """List identities with their roles and the public parts of their credentials."""
    columns = {
        "identity": getter("name"),
        "roles": getter("roles"),
        "credentials": getter("credentials"),
    }
    show(pages(client, "identities"), as_json, columns)


@access.command("credentials")
@AS_JSON
@with_client
def list_credentials(client: Client, as_json: bool) -> None:
    """List credentials with their time of creation and remaining lifetime."""

    def left(times: dict[str, Any]) -> str:
        if times["expires_in"] is None:
            return "never"
        return format_duration(times["expires_in"]) if times["expires_in"] else "expired"

    found = [
        {"identity": identity["name"], **times}
        for identity in pages(client, "identities")
        for times in identity["credential_times"]
    ]
    columns = {
        "identity": getter("identity"),
        "credential": getter("id"),
        "created": getter("created"),
        "expires in": left,
        "intended end": lambda times: times.get("intended_end"),
    }
    show(found, as_json, columns)


@access.command("roles")
@AS_JSON
@with_client
def list_roles(client: Client, as_json: bool) -> None:
    """List roles and their rules."""

    def allowed(role: dict[str, Any]) -> list[str]:
        return [_rule_text(rule) for rule in role["rules"]]

    show(pages(client, "roles"), as_json, {"role": getter("name"), "allows": allowed})


@access.command()
@click.argument("name")
@_ALLOW
@click.option("--delete", is_flag=True, help="Delete the role.")
@with_client
def role(client: Client, name: str, rules: tuple[str, ...], delete: bool) -> None:
    """Create the role NAME or replace its rules.

    The verbs are read, write and admin; each includes the previous ones. The kind * stands for
    everything including access control. The prefix restricts a rule to resource names that start
    with it.
    """
    _check(delete, rules)
    _change(client, "roles", name, None if delete else {"rules": [_rule(text) for text in rules]})


@access.command()
@click.argument("name")
@click.option("--role", "roles", multiple=True, help="Role to assign; repeatable.")
@click.option("--delete", is_flag=True, help="Delete the identity and its credentials.")
@with_client
def identity(client: Client, name: str, roles: tuple[str, ...], delete: bool) -> None:
    """Create the identity NAME or replace its roles."""
    _check(delete, roles)
    _change(client, "identities", name, None if delete else {"roles": roles})


@access.command()
@click.argument("identity")
@click.option(
    "--ttl",
    type=duration(AccessBounds.CREDENTIAL_TTL_MIN / 1000, AccessBounds.CREDENTIAL_TTL / 1000),
    metavar="DURATION",
    help="Lifetime, such as 90d. Without it, the credential lasts until it is revoked.",
)
@_OUTPUT
@with_client
def credential(client: Client, identity: str, ttl: float | None, output: Path | None) -> None:
    """Create a credential for IDENTITY and print it. It cannot be shown again."""
    with credential_output(output) as write:
        write(_new_credential(client, identity, {} if ttl is None else {"ttl": ttl}))


@access.command()
@click.argument("credential")
@with_client
def revoke(client: Client, credential: str) -> None:
    """Revoke CREDENTIAL, and end its waits. The part before the dot is enough."""
    _change(client, "credentials", credential.partition(".")[0], None)


@access.command()
@click.option("--config", metavar="FILE", required=True, help="The configuration of a node.")
@PLAINTEXT
def operator(config: str) -> None:
    """Print the operator credential.

    It is derived from the members' shared secret and has all permissions.
    """
    try:
        click.echo(operator_credential(load(config, os.environ, OFFLINE).peers.secret))
    except RaftcoordError as error:
        fail(error)


def _check(delete: bool, others: tuple[str, ...]) -> None:
    if delete and others:
        raise click.UsageError("--delete cannot be combined with --allow or --role")


def _rule(text: str) -> dict[str, str]:
    verb, _, rest = text.partition(" ")
    kind, _, prefix = rest.strip().partition(" ")
    if verb not in VERBS or kind not in get_args(Kind):
        kinds = ", ".join(get_args(Kind))
        raise click.UsageError(f"{text!r}: expected one of {', '.join(VERBS)}, then one of {kinds}")
    return {"verb": verb, "kind": kind, "prefix": prefix.strip()}


def _change(client: Client, kind: str, name: str, body: Any) -> None:
    method = "DELETE" if body is None else "PUT"
    request(client, method, f"/v1/{kind}/{quote(name, safe='')}", body)
