"""Corruptions that turn a valid history into an invalid one.

Each changes one random operation and keeps times and revisions. The result is occasionally still
valid (concurrent reads may differ), so tests measure the fraction that is rejected.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from copy import deepcopy
from dataclasses import replace
from itertools import pairwise
from random import Random
from typing import Any

from chaos.history import History, Operation

Corruption = Callable[[History, Random], History | None]
OPPOSITE = {
    "commit": "abort",
    "abort": "commit",
    "committed": "aborted",
    "aborted": "committed",
    "finished": "finished",
}


def changed(history: History, item: Operation, **fields: Any) -> History:
    """Return the history with one operation changed."""
    altered = replace(item, **fields)
    return replace(
        history,
        operations=tuple(altered if other is item else other for other in history.operations),
    )


def answered(history: History, item: Operation, **fields: Any) -> History:
    """Return the history with fields of one response changed."""
    return changed(history, item, answer={**item.answer, **fields})


def _one(random: Random, found: Iterator[Operation]) -> Operation | None:
    every = list(found)
    return random.choice(every) if every else None


def _stale(kind: str, field: str, *named: str) -> Corruption:
    """Make a read return an older response for the same object."""

    def corrupt(history: History, random: Random) -> History | None:
        pairs: list[tuple[Operation, Operation]] = []
        last: dict[Any, list[Operation]] = {}
        for item in history.of(kind):
            if item.ok:
                before = last.setdefault(tuple(item.arguments[name] for name in named), [])
                old = [other for other in before[-9:] if other.end < item.begin]
                differ = [other for other in old if _what(other, field) != _what(item, field)]
                pairs += [(item, other) for other in differ[:1]]
                before.append(item)
        if not pairs:
            return None
        item, old_one = random.choice(pairs)
        return changed(history, item, answer=old_one.answer)

    return corrupt


def _what(item: Operation, field: str) -> Any:
    if field == "holders":
        return [holder.get("token") for holder in item.answer["holders"]]
    return item.answer[field]


def _held(history: History) -> Iterator[Operation]:
    """Return the acknowledged releases."""
    return (item for item in history.of("lock.release") if item.ok)


def second_holder(history: History, random: Random) -> History | None:
    """Grant an acquire that was rejected because the lock was held."""
    refused = (
        item
        for item in history.of("lock.acquire")
        if item.slug == "lock-held" and item.answer["holders"]
    )
    item = _one(random, refused)
    if item is None:
        return None
    tokens = [other.answer["token"] for other in history.of("lock.acquire") if other.ok]
    before = max((token for token in tokens), default=0)
    holder = {"owner": item.arguments["owner"], "session": item.arguments.get("session")}
    answer = {"token": before + 1, "holder": holder, "expires_in": item.arguments.get("ttl")}
    return changed(history, item, outcome="ok", slug=None, status=200, answer=answer)


def doubled_token(history: History, random: Random) -> History | None:
    """Give a grant the previous grant's token."""
    granted = [item for item in history.of("lock.acquire") if item.ok]
    by_name: dict[Any, list[Operation]] = {}
    for item in granted:
        by_name.setdefault(item.arguments["name"], []).append(item)
    pairs = [pair for items in by_name.values() for pair in pairwise(items)]
    pairs = [pair for pair in pairs if pair[0].answer["token"] != pair[1].answer["token"]]
    if not pairs:
        return None
    first, second = random.choice(pairs)
    return answered(history, second, token=first.answer["token"])


def lost_grant(history: History, random: Random) -> History | None:
    """Reject the holder's release."""
    item = _one(random, _held(history))
    if item is None:
        return None
    return changed(history, item, outcome="refused", slug="not-holder", status=409, answer={})


def kept_grant(history: History, random: Random) -> History | None:
    """Accept a release or refresh of an ended grant."""
    refused = (
        item
        for item in history.of("lock.release", "lock.refresh")
        if item.slug == "not-holder" and item.arguments["token"]
    )
    item = _one(random, refused)
    if item is None:
        return None
    answer = {"token": item.arguments["token"]}
    return changed(history, item, outcome="ok", slug=None, status=200, answer=answer)


def wrong_check(history: History, random: Random) -> History | None:
    """Invert the result of a token check."""
    item = _one(random, (item for item in history.of("lock.check") if item.ok))
    if item is None:
        return None
    answer = {key: value for key, value in item.answer.items() if key != "holder"}
    return changed(history, item, answer={**answer, "holds": not item.answer["holds"]})


def request_gone(kind: str) -> Corruption:
    """Remove an acknowledged request, leaving its effect without a cause."""

    def corrupt(history: History, random: Random) -> History | None:
        item = _one(random, (item for item in history.of(kind) if item.ok and _did(item)))
        if item is None:
            return None
        others = tuple(other for other in history.operations if other is not item)
        return replace(history, operations=others)

    return corrupt


def _did(item: Operation) -> bool:
    return item.answer.get("changed") is not False


def lost_write(kind: str, slug: str) -> Corruption:
    """Report an executed request as rejected."""

    def corrupt(history: History, random: Random) -> History | None:
        item = _one(random, (item for item in history.of(kind) if item.ok and _did(item)))
        if item is None:
            return None
        return changed(history, item, outcome="refused", slug=slug, status=503, answer={})

    return corrupt


def version_off(history: History, random: Random) -> History | None:
    """Increment the version that a ring change returned."""
    joins = (item for item in history.of("ring.join", "ring.leave") if item.ok and _did(item))
    item = _one(random, joins)
    return None if item is None else answered(history, item, version=item.answer["version"] + 1)


def member_missing(history: History, random: Random) -> History | None:
    """Remove a member from a ring read."""
    reads = (item for item in history.of("ring.read") if item.ok and item.answer["members"])
    item = _one(random, reads)
    if item is None:
        return None
    members = list(item.answer["members"])
    del members[random.randrange(len(members))]
    return answered(history, item, members=members)


def wrong_owner(history: History, random: Random) -> History | None:
    """Swap the first two members of a lookup."""
    found = (item for item in history.of("ring.lookup") if len(item.answer.get("members", ())) > 1)
    item = _one(random, found)
    if item is None:
        return None
    first, second, *rest = item.answer["members"]
    return answered(history, item, members=[second, first, *rest])


def _redealt(taken: int, returned: int) -> Corruption:
    """Pass partitions from the fullest member to the emptiest, and some back, in a ring read.

    The read is the only one of its version, and follows one of the previous version.
    """

    def corrupt(history: History, random: Random) -> History | None:
        reads = [item for item in history.of("ring.read") if item.answer.get("partitions")]
        seen = Counter((item.arguments["ring"], item.answer["version"]) for item in reads)

        def fits(item: Operation) -> bool:
            ring, version = item.arguments["ring"], item.answer["version"]
            owners = [each for each in item.answer["members"] if len(each["partitions"]) >= taken]
            return len(owners) > 1 and seen[ring, version] == 1 and (ring, version - 1) in seen

        item = _one(random, filter(fits, reads))
        if item is None:
            return None
        members = deepcopy(item.answer["members"])
        shares = sorted(filter(None, (each["partitions"] for each in members)), key=len)
        fullest, emptiest = shares[-1], shares[0]
        emptiest += [fullest.pop() for _ in range(taken)]
        fullest += [emptiest.pop(0) for _ in range(returned)]
        return answered(history, item, members=members)

    return corrupt


def partition_listed_twice(history: History, random: Random) -> History | None:
    """Give one member the partitions of another as well, in a ring read."""
    reads = (item for item in history.of("ring.read") if len(item.answer.get("members", ())) > 1)
    item = _one(random, reads)
    if item is None:
        return None
    first, second, *rest = item.answer["members"]
    both = {**first, "partitions": first["partitions"] + second["partitions"]}
    return answered(history, item, members=[both, second, *rest])


def changed_decision(history: History, random: Random) -> History | None:
    """Invert the decision in a read."""
    reads = (item for item in history.of("transaction.read") if item.answer.get("decision"))
    item = _one(random, reads)
    if item is None:
        return None
    other = {key: OPPOSITE[item.answer[key]] for key in ("decision", "state")}
    return answered(history, item, **other)


def lost_vote(history: History, random: Random) -> History | None:
    """Remove a vote from a read."""
    reads = (
        item
        for item in history.of("transaction.read")
        if item.ok and any(entry["vote"] for entry in item.answer["participants"].values())
    )
    item = _one(random, reads)
    if item is None:
        return None
    participants = {name: dict(entry) for name, entry in item.answer["participants"].items()}
    name = random.choice([name for name, entry in participants.items() if entry["vote"]])
    participants[name]["vote"] = None
    return answered(history, item, participants=participants)


def undone_decision(kind: str, contrary: str) -> Corruption:
    """Reject a successful decision as contradicting an earlier one."""

    def corrupt(history: History, random: Random) -> History | None:
        item = _one(random, (item for item in history.of(kind) if item.ok))
        if item is None:
            return None
        word = {"commit": "committed", "abort": "aborted"}[contrary]
        answer = {**item.answer, "decision": contrary, "state": word}
        fields = {"outcome": "refused", "slug": "transaction-decided", "status": 409}
        return changed(history, item, **fields, answer=answer)

    return corrupt


CORRUPTIONS: dict[str, Corruption] = {
    "stale read of a lock": _stale("lock.read", "holders", "name"),
    "stale read of a ring": _stale("ring.read", "version", "ring"),
    "stale read of a transaction": _stale("transaction.read", "state", "id"),
    "second holder": second_holder,
    "doubled token": doubled_token,
    "lost grant": lost_grant,
    "kept grant": kept_grant,
    "wrong check": wrong_check,
    "acquire never made": request_gone("lock.acquire"),
    "release never made": request_gone("lock.release"),
    "join never made": request_gone("ring.join"),
    "leave never made": request_gone("ring.leave"),
    "vote never made": request_gone("transaction.vote"),
    "acquire executed though refused": lost_write("lock.acquire", "no-leader"),
    "release executed though refused": lost_write("lock.release", "no-leader"),
    "join executed though refused": lost_write("ring.join", "no-leader"),
    "vote executed though refused": lost_write("transaction.vote", "no-leader"),
    "prepare executed though refused": lost_write("simple.prepare", "no-leader"),
    "version off": version_off,
    "member missing": member_missing,
    "wrong owner": wrong_owner,
    "changed decision": changed_decision,
    "lost vote": lost_vote,
    "undone commit": undone_decision("transaction.commit", "abort"),
    "undone rollback": undone_decision("transaction.rollback", "commit"),
    "undone simple commit": undone_decision("simple.commit", "abort"),
    "undone simple rollback": undone_decision("simple.rollback", "commit"),
}
"""Corruptions by name; each returns None if the history has no suitable operation."""
PARTITION_CORRUPTIONS: dict[str, Corruption] = {
    "partitions uneven": _redealt(taken=2, returned=0),
    "partition moved needlessly": _redealt(taken=1, returned=1),
    "partition without one owner": partition_listed_twice,
}
"""Corruptions for the workload `partitions`, by the rule that they break."""
