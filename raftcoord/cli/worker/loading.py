"""Imports the application's sagas and pollers. Each mistake in a name is a usage error."""

from __future__ import annotations

import os
import sys
import traceback
from collections.abc import Callable
from functools import partial, reduce
from importlib import import_module
from typing import Any, Final, NamedTuple

import click

from raftcoord.client import Poller, Saga
from raftcoord.client.pollers import poller
from raftcoord.client.sagas import steps
from raftcoord.errors import RaftcoordError

FORMS: Final = "MODULE:SAGA or MODULE:POLLER"


class Application(NamedTuple):
    """What the worker runs, each with one of its names on the command line."""

    sagas: dict[Saga, str]
    pollers: dict[Poller, str]


def needs_async_client(declared: Saga | Poller) -> bool:
    """Return whether it has a coroutine function. Raises Malformed if it cannot run."""
    if isinstance(declared, Saga):
        return steps.needs_async_client(declared)
    return poller.needs_async_client(declared)


def load_all(names: tuple[str, ...]) -> Application:
    """Set up Django if it is configured, and import the sagas and pollers."""
    sys.path.insert(0, os.getcwd())
    if os.environ.get("DJANGO_SETTINGS_MODULE"):
        _importing("Django and DJANGO_SETTINGS_MODULE", lambda: import_module("django").setup())
    loaded = {_load(name): name for name in names}
    pollers = {each: name for each, name in loaded.items() if isinstance(each, Poller)}
    _check_rings(pollers)
    sagas = {each: name for each, name in loaded.items() if isinstance(each, Saga)}
    return Application(sagas=sagas, pollers=pollers)


def _check_rings(pollers: dict[Poller, str]) -> None:
    """Reject two pollers of one name, each of which would silently poll only half of its keys."""
    by_ring: dict[str, str] = {}
    for each, name in pollers.items():
        if (first := by_ring.setdefault(each._name, name)) != name:
            text = (
                f"{first} and {name} are both named {each._name!r}; give each Poller its own name"
            )
            raise click.UsageError(text)


def _load(name: str) -> Saga | Poller:
    module_name, _, path = name.partition(":")
    if not module_name or not path:
        raise click.UsageError(f"{name} is not {FORMS}, such as app.sagas:order")
    module = _importing(module_name, partial(import_module, module_name))
    try:
        found = reduce(getattr, path.split("."), module)
    except AttributeError:
        known = f"its sagas: {_names_in(module, Saga)}; its pollers: {_names_in(module, Poller)}"
        text = f"{module_name} has no {path}; {known}"
        raise click.UsageError(text) from None
    if not isinstance(found, Saga | Poller):
        raise click.UsageError(f"{name} is a {type(found).__name__}, not a Saga or a Poller")
    try:
        needs_async_client(found)
    except RaftcoordError as error:
        raise click.UsageError(f"{name}: {error.detail}") from None
    return found


def _names_in(module: object, kind: type) -> str:
    names = [name for name, value in vars(module).items() if isinstance(value, kind)]
    return ", ".join(names) or "none"


def _importing(subject: str, load: Callable[[], Any]) -> Any:
    """Return the result of an import. Its errors must not pass for those of the command line."""
    try:
        return load()
    except Exception as error:  # noqa: BLE001  # raised by user code
        is_missing = isinstance(error, ModuleNotFoundError) and subject.startswith(error.name or "")
        if not is_missing:
            traceback.print_exc()
        raise click.UsageError(f"cannot import {subject}: {error}") from None
