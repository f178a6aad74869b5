"""`raftcoord budget`: show the use of the memory budget, and change its limits."""

from typing import Any

import click

from raftcoord.cli.shared.common import (
    AS_JSON,
    echo,
    echo_json,
    get,
    getter,
    options,
    show,
    warn,
    with_client,
)
from raftcoord.client import Client
from raftcoord.client.extensions import request
from raftcoord.shared.inputs import format_duration
from raftcoord.shared.kinds import LIMITS

_PATH = "/v1/budget"


class _ShowsByDefault(click.Group):
    """Group that runs `show` unless the first argument names a command or asks for help."""

    def parse_args(self, context: click.Context, args: list[str]) -> list[str]:
        names_none = not args or (args[0].startswith("-") and args[0] != "--help")
        if names_none and not context.resilient_parsing:  # shell completion lists the commands
            args = ["show", *args]
        return super().parse_args(context, args)


@click.group(cls=_ShowsByDefault, invoke_without_command=True)
def budget() -> None:
    """Show the use of the memory budget, or change its limits."""


@budget.command("show")
@AS_JSON
@with_client
def show_budget(client: Client, as_json: bool) -> None:
    """Show each feature's use, limit and estimated time left. This is the default command."""
    found = get(client, _PATH)
    if as_json:
        echo_json(found)
    else:
        _print(found)


_LIMIT_OPTIONS = [
    click.option(f"--{name}", metavar="SIZE", help=limit.meaning) for name, limit in LIMITS.items()
]


@budget.command("set")
@options(*_LIMIT_OPTIONS)
@click.option(
    "--shrink/--no-shrink",
    default=None,
    help="Let the oldest finished transactions lose their details when space is short.",
)
@AS_JSON
@with_client
def set_budget(client: Client, as_json: bool, **settings: str | bool | None) -> None:
    """Change limits while the cluster runs. No record is deleted; only the history of keys shrinks.

    SIZE is a size such as 2GiB, 2G (the same) or 300MB, `none` or 0 for no limit, or `default`.
    """
    body = {name: value for name, value in settings.items() if value is not None}
    if not body:
        raise click.UsageError("Give at least one setting, such as --memory 2GiB.")
    changed = request(client, "POST", _PATH, body).value
    for name, limit in changed["limits"].items():
        size = str(body.get(name, "none")).strip()
        if limit is None and size.lower() not in ("none", "default"):
            warn(
                f"--{name} {size} removes the limit, like `none`; to restrict the use, give a size"
                " of at least 1MiB"
            )
    for one in changed["exceeded"]:
        warn(
            f"--{one['name']} is now {_size(one['limit'])}, below the {_size(one['used'])} in use:"
            " nothing was deleted, and new records are rejected until enough have ended"
        )
    if as_json:
        echo_json(changed)
    else:
        _print(get(client, _PATH))


def _print(found: dict[str, Any]) -> None:
    columns = {
        "feature": getter("name"),
        "used": lambda feature: _size(feature["used"]),
        "limit": lambda feature: _size(feature["limit"]),
        "free": lambda feature: _size(feature["free"]),
        "rows": lambda feature: f"{feature['rows']:,}",
        "time left": lambda feature: _time_left(feature["seconds_left"]),
        "largest owner": lambda feature: _owner(feature["largest"]),
    }
    show(found["features"], False, columns)
    echo(f"In all: {_size(found['used'])}. Budget: {_size(found['memory']) or 'none'}.")
    if identities := found["identities"]:
        echo("Largest identities, in all features:")
        for identity in identities:
            echo(f"  {_owner(identity)}")
    history = found["history"]
    used = _size(history["used"])
    limit = _size(history["limit"]) or "none"
    echo(f"History of keys, outside the budget: {used}. Limit: {limit}.")
    echo(f"Finished transactions shrink under pressure: {'yes' if found['shrink'] else 'no'}")
    for text in (*found["problems"], *found["warnings"]):
        echo(f"! {text}")


def _size(size: int | None) -> str | None:
    if size is None:
        return None
    for power, unit in ((40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")):
        if size >> power:
            return f"{size / (1 << power):.4g} {unit}"
    return f"{size} B"


def _time_left(seconds: float | None) -> str | None:
    return None if seconds is None else format_duration(seconds)


def _owner(largest: dict[str, Any] | None) -> str | None:
    if largest is None:
        return None
    name = "(hidden)" if largest["name"] is None else largest["name"] or "(anonymous)"
    return f"{name}: {_size(largest['used'])}"
