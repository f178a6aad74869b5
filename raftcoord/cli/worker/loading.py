"""Imports the application's sagas. Each mistake in a name is a usage error."""

from __future__ import annotations

import os
import sys
import traceback
from collections.abc import Callable
from functools import partial, reduce
from importlib import import_module
from typing import Any

import click

from raftcoord.client import Saga
from raftcoord.client.sagas.steps import needs_async_client
from raftcoord.errors import RaftcoordError


def load_all(names: tuple[str, ...]) -> dict[Saga, str]:
    """Set up Django if it is configured, and return each saga with one of its names."""
    sys.path.insert(0, os.getcwd())
    if os.environ.get("DJANGO_SETTINGS_MODULE"):
        _importing("Django and DJANGO_SETTINGS_MODULE", lambda: import_module("django").setup())
    return {_load(name): name for name in names}


def _load(name: str) -> Saga:
    module_name, _, path = name.partition(":")
    if not module_name or not path:
        raise click.UsageError(f"{name} is not MODULE:SAGA, such as app.sagas:order")
    module = _importing(module_name, partial(import_module, module_name))
    try:
        saga = reduce(getattr, path.split("."), module)
    except AttributeError:
        known = [each for each, value in vars(module).items() if isinstance(value, Saga)]
        text = f"{module_name} has no {path}; its sagas: {', '.join(known) or 'none'}"
        raise click.UsageError(text) from None
    if not isinstance(saga, Saga):
        raise click.UsageError(f"{name} is a {type(saga).__name__}, not a Saga")
    try:
        needs_async_client(saga)
    except RaftcoordError as error:
        raise click.UsageError(f"{name}: {error.detail}") from None
    return saga


def _importing(subject: str, load: Callable[[], Any]) -> Any:
    """Return the result of an import. Its errors must not pass for those of the command line."""
    try:
        return load()
    except Exception as error:  # noqa: BLE001  # raised by user code
        is_missing = isinstance(error, ModuleNotFoundError) and subject.startswith(error.name or "")
        if not is_missing:
            traceback.print_exc()
        raise click.UsageError(f"cannot import {subject}: {error}") from None
