"""Program that prints, as JSON, what the log of the build on the path may contain.

This also runs under the latest release, so it may use only names that exist there.
"""

import json
from collections.abc import Iterator
from typing import Any, get_args

import msgspec
from msgspec import inspect

from raftcoord.commands import LEVELS, AnyCommand, PutRole, Rule
from raftcoord.commands.base import Kind


def describe(shape: Any, path: str = "", outer: tuple[type, ...] = ()) -> Iterator[str]:
    """Yield the fields, defaults and allowed values within a type. A struct may contain itself."""
    if isinstance(shape, tuple):
        for part in shape:
            yield from describe(part, path, outer)
    elif isinstance(shape, inspect.StructType):
        if shape.cls in outer:
            return
        for position, field in enumerate(shape.fields):
            name = f"{path}/{shape.tag}.{position if shape.array_like else field.encode_name}"
            yield f"{name} = {field.default!r}"
            yield from describe(field.type, name, (*outer, shape.cls))
    elif isinstance(shape, inspect.LiteralType):
        yield from (f"{path}: {value!r}" for value in shape.values)
    elif isinstance(shape, inspect.Type):
        yield f"{path}: {type(shape).__name__}"
        yield from describe(msgspec.structs.astuple(shape), path, outer)


if __name__ == "__main__":
    commands = inspect.multi_type_info(get_args(AnyCommand))
    roles = {kind: PutRole("r", (Rule("read", kind),)) for kind in get_args(Kind)}
    formats = {
        "commands": {command.tag: sorted(describe(command)) for command in commands},
        "levels": [
            {tag: [*change[:2], bool(change.has_new_value)] for tag, change in step.items()}
            for step in LEVELS.steps
        ],
        "rule versions": {kind: LEVELS.version(role, 1) for kind, role in roles.items()},
    }
    print(json.dumps(formats))
