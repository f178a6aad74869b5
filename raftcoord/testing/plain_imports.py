"""An import finder that keeps pytest from rewriting raftcoord's own modules.

pytest rewrites the assertions of every module in a distribution that has a plugin. It therefore
ignores the bytecode that pip has compiled, and compiles the server and the client again: once in a
new environment, and in every run if the environment is read-only.

pytest offers no way to opt out of that. With its marker in a module's docstring, it leaves the
assertions alone, but still parses and compiles the module. `--assert=plain` also affects the user's
tests, and a separate distribution for the plugin would be one more thing to install.

So this finder precedes pytest's in `sys.meta_path`. It finds a module as pytest's does, with
`PathFinder`, but keeps the standard loader.
"""

import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType
from typing import Any

import pytest


class _PlainFinder:
    """A finder for the modules of raftcoord only."""

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Return the standard spec of one of our modules, or None to ask the next finder."""
        return PathFinder.find_spec(name, path, target) if name.startswith("raftcoord.") else None


def skip_rewriting(config: pytest.Config) -> None:
    """Import the remaining modules of raftcoord without pytest's finder, until the run ends."""
    # pytest's finder is also the loader of the modules that it rewrites, such as this one.
    rewriter: Any = __spec__.loader
    if rewriter not in sys.meta_path:
        return
    finder = _PlainFinder()
    sys.meta_path.insert(sys.meta_path.index(rewriter), finder)  # earlier finders keep their turn

    def remove() -> None:
        if finder in sys.meta_path:  # a test may have replaced the list
            sys.meta_path.remove(finder)

    config.add_cleanup(remove)
