"""Lists and watches for a caller whose rules cover only some names.

A node rejects a list or watch that covers more than the caller may read, so that a program never
mistakes a part for the whole. A person at the command line gets that part, and is told so.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from raftcoord.cli.shared.common import get, pages, warn
from raftcoord.client import Client
from raftcoord.errors import Forbidden

if TYPE_CHECKING:
    from raftcoord.commands import Verb

_MAX_SHOWN = 5


def readable_prefixes(client: Client, kind: str, verb: Verb = "read") -> list[str]:
    """Return the sorted prefixes that the caller may read. None of them starts with another.

    Args:
        verb: only those for which the caller also has this verb.
    """
    # `key get` and `lock run` import this module too, and need none of the log's commands.
    from raftcoord.commands.access import VERBS
    from raftcoord.commands.transaction_access import DTM_KEY_PREFIX

    verbs = VERBS[VERBS.index(verb) :]
    rules = [rule for rule in get(client, "/v1/access")["rules"] if rule["verb"] in verbs]
    prefixes = [rule.get("prefix", "") for rule in rules if rule["kind"] in (kind, "*")]
    if kind == "transactions":  # a rule applies to dtm's gid, but a list selects by key
        prefixes += [DTM_KEY_PREFIX + prefix for prefix in prefixes]
    found: list[str] = []
    for prefix in sorted(prefixes):
        if not found or not prefix.startswith(found[-1]):
            found.append(prefix)
    return found


def narrow(client: Client, kind: str, prefix: str, verb: Verb = "read") -> list[str]:
    """Return the prefixes to list in place of `prefix`, and warn if they cover less.

    Args:
        verb: what the caller will do with the entries.

    Raises:
        Forbidden: the caller has that verb only for other prefixes, or may only read a part.
    """
    readable = readable_prefixes(client, kind, verb)
    if not readable and verb != "read":
        listable = readable_prefixes(client, kind)
        if listable and not prefix.startswith(tuple(listable)):
            # The node would reject the list and advise a longer prefix, which does not help.
            text = f"you may not {verb} any {kind}, only read those with {_either(listable)}"
            raise Forbidden(f"{text}: ask for the rule `{verb} {kind}`", reason="no-rule")
    if not readable or prefix.startswith(tuple(readable)):
        return [prefix]  # without any rule, the node's error names the missing one
    within = [one for one in readable if one.startswith(prefix)]
    if not within:
        text = f"you may not {verb} {kind} that start with {prefix!r}"
        raise Forbidden(f"{text}, only with {_either(readable)}", reason="no-rule")
    warn(f"your rules limit this list to {kind} that start with {_either(within)}")
    return within


def readable_entries(client: Client, kind: str, prefix: str, **query: str | None) -> list[Any]:
    """Fetch the entries with a prefix that the caller may read."""
    prefixes = narrow(client, kind, prefix)
    return [entry for one in prefixes for entry in pages(client, kind, prefix=one, **query)]


@contextmanager
def suggesting(client: Client, command: str, starts: dict[str, str]) -> Iterator[None]:
    """Add the arguments that the caller's rules allow to the error of a forbidden watch.

    Args:
        command: the words between `raftcoord` and the argument.
        starts: kind → the text of the argument before the prefix of a name.
    """
    try:
        yield
    except Forbidden as error:
        allowed = [
            start + prefix
            for kind, start in starts.items()
            for prefix in readable_prefixes(client, kind)
        ]
        if not allowed:
            raise
        text = f"{error.detail}; try: raftcoord {command} {_either(allowed)}"
        raise Forbidden(text, **error.fields) from error


def _either(words: list[str]) -> str:
    more = len(words) - _MAX_SHOWN
    return " or ".join(map(shlex.quote, words[:_MAX_SHOWN])) + (f" or {more} more" * (more > 0))
