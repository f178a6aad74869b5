"""The table of error types, from their classes."""

import re
from collections.abc import Iterator

from raftcoord import errors
from tests.project.reference_pages.markdown import table

_INTRO = """\
# Error types

Each `type` of an [HTTP error](api.md#errors) has an exception class in `raftcoord.errors`, whose
`fields` hold the facts of its message. A program needs to [catch only a few](../guides/errors.md).
The client also has [errors of its own](python/errors.md).
"""
_ERROR_FAMILIES = {
    "Invalid requests": errors.CallerError,
    "Conflicts with the state": errors.StateError,
    "Cluster failures": errors.ClusterError,
    "Unknown outcome": errors.OutcomeUnknown,
    "Node failures": errors.NodeError,
}


def page() -> Iterator[str]:
    """Yield the blocks of the page."""
    yield _INTRO
    for title, family in _ERROR_FAMILIES.items():
        yield f"## {title}\n"
        if family not in errors.ERRORS.values():
            yield f"{family.__doc__} The base class is `{family.__name__}`.\n"
        exits = family is errors.NodeError
        rows = [
            (
                f"`{slug}`<br>`{error.__name__}`",
                str(error.exit_code if exits else error.status),
                re.sub(r"\s+Fields:", "<br>*Fields:*", error.__doc__ or ""),
            )
            for slug, error in sorted(errors.ERRORS.items())
            if family in error.__mro__
        ]
        yield table(("type and class", "exit status" if exits else "status", "meaning"), rows)
