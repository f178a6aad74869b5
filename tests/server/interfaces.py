"""Program that prints the flags, routes, keys, errors and metrics of the build on the path.

The output is a JSON list of facts. A build is compatible with a release if it prints all of the
release's facts. This also runs under the latest release, so it may use only names that exist there.
"""

import json
import re
from collections.abc import Iterator
from http.client import HTTPConnection
from typing import Any

import click

from raftcoord import cli
from raftcoord.cli.node import ACCEPTED_KEYS  # the builds define it in different modules
from raftcoord.errors import ERRORS
from raftcoord.server.routes import etcd
from raftcoord.server.routes.dtm import handlers as dtm
from raftcoord.testing import MemoryCluster


def describe_command(path: str, command: Any) -> Iterator[str]:
    """Yield a command and its flags, and those of its subcommands."""
    yield path
    context = click.Context(command)
    for option in command.get_params(context):
        if isinstance(option, click.Option):
            yield from (f"{path} {flag}" for flag in (*option.opts, *option.secondary_opts))
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            yield from describe_command(f"{path} {name}", command.get_command(context, name))


def describe_schema(path: str, schema: Any, named: dict[str, Any]) -> Iterator[str]:
    """Yield the names, defaults and allowed values in a part of the OpenAPI document.

    Args:
        named: the schemas that `$ref` may name, without the enclosing ones.
    """
    if isinstance(schema, list):
        for part in schema:
            yield from describe_schema(path, part, named)
    elif isinstance(schema, dict):
        if (name := schema.get("$ref", "").rpartition("/")[2]) in named:
            yield from describe_schema(path, named[name], {**named, name: None})
        if "in" in schema:
            yield (path := f"{path} {schema['in']} {schema['name']}")
        for name, inner in schema.get("properties", {}).items():
            if name not in schema.get("required", ()) and "default" not in inner:
                yield f"{path} {name} default None"  # the document leaves this default out
        for key, value in schema.items():
            if key in ("properties", "responses"):
                for name, inner in value.items():
                    yield f"{path} {name}"
                    yield from describe_schema(f"{path} {name}", inner, named)
            elif key == "enum":
                yield from (f"{path} may be {one}" for one in value)
            elif key in ("default", "operationId"):
                yield f"{path} {key} {value}"
            else:
                yield from describe_schema(path, value, named)


def get(cluster: MemoryCluster, path: str) -> str:
    connection = HTTPConnection(cluster.address)
    connection.request("GET", path)
    return connection.getresponse().read().decode()


def describe() -> Iterator[str]:
    """Yield all facts."""
    yield from describe_command("raftcoord", cli.main)
    yield from (f"key {name} = {key.default}" for name, key in ACCEPTED_KEYS.items())
    yield from (f"error {slug} {it.status} {it.exit_code}" for slug, it in ERRORS.items())
    yield from (f"{route.method} {route.path}" for route in (*etcd.ROUTES, *dtm.ROUTES))
    with MemoryCluster() as cluster:
        document, metrics = json.loads(get(cluster, "/openapi.json")), get(cluster, "/metrics")
    yield from re.findall(r"# TYPE (raftcoord_.*)", metrics)
    named = document["components"]["schemas"]
    for path, operations in document["paths"].items():
        for method, operation in operations.items():
            yield from describe_schema(f"{method.upper()} {path}", operation, named)


if __name__ == "__main__":
    print(json.dumps(sorted(set(describe()))))
