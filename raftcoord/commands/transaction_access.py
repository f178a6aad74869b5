"""Permissions for single transactions.

From level `TRANSACTION_PREFIXES` on, a rule's prefix applies to a transaction's name: its key,
dtm's gid, or its key in the simple protocol. Only a rule without a prefix covers a transaction that
has none of these.

An id without a record has no name, so any rule for transactions covers it. Its participants need
the true error, such as `forgotten`, and that reveals nothing.
"""

from typing import Final

from raftcoord.commands import refusals
from raftcoord.commands.base import Need, Verb

DTM_KEY_PREFIX: Final = "dtm/"
"""Start of the key of a dtm transaction; the rest is its gid."""


class TransactionNeed(Need, frozen=True):
    """Permission for all transactions, or from level `TRANSACTION_PREFIXES` on for the `target`.

    Args:
        target: id or name of a transaction, or a prefix of names. None accepts any prefix.
    """

    target: int | str | None = None


def transaction_need(verb: Verb, target: int | str | None) -> TransactionNeed:
    """Return the permission for a `TransactionNeed.target`."""
    return TransactionNeed(verb, "transactions", "", target)


def name_of_key(key: str | None) -> str:
    """Return the name of the transaction with this key.

    A key that looks like dtm's counts as a gid in every route, because it reserves that gid.
    """
    return (key or "").removeprefix(DTM_KEY_PREFIX)


def _outside_prefixes(fields: refusals.Fields) -> str:
    # Without the name: it may be another team's, and dtm's clients react to words in a gid.
    prefixes = " or ".join(f"'{prefix}'" for prefix in fields["prefixes"])
    if "id" in fields:
        advice = f"transaction {fields['id']} is not one of them"
    elif fields["verb"] == "read":
        advice = f"pass such a key or gid, or list them with prefix={fields['prefixes'][0]}"
    else:
        advice = f'pass such a key or gid, for example "key": "{fields["prefixes"][0]}42"'
    return (
        f"{fields['identity']} may {fields['verb']} only transactions whose key or gid starts with"
        f" {prefixes}; {advice}"
    )


refusals.explain({"forbidden:prefix": _outside_prefixes})
