"""How feature level 1 stores refusals: with their sentences, as version 0.1.0a worded them.

A node replays the journals of that version, and must reach the same state. The length of a stored
error counts towards `STORED_ANSWER_BYTES`, so another wording could change which replies are kept,
and with that the outcome of a later retry. Change nothing here.
"""

from collections.abc import Callable, Mapping
from typing import Any, Final

from raftcoord.errors import RaftcoordError

Fields = Mapping[str, Any]


def refused(error: RaftcoordError) -> tuple[str, dict[str, Any]]:
    """Return the sentence and the fields that level 1 stores for an error."""
    slug, fields = error.slug, error.fields
    found = _SENTENCES.get(f"{slug}:{fields.get('reason')}") or _SENTENCES.get(slug)
    if found is None:
        return error.detail, fields
    said = found.format_map(fields) if isinstance(found, str) else found(fields)
    kept = _FIELDS.get(slug)
    if kept is not None:
        fields = {name: value for name, value in fields.items() if name in kept}
    if "allowed" in fields and slug == "malformed" and fields["field"] == "identity":
        fields["allowed"] = "a name without @ before it"
    return said, fields


def _lock_held(fields: Fields) -> str:
    holders, who = fields["holders"], "free for the first of its queue"
    if holders:
        who = f"held by {holders[0]['owner']}" + (" and others" if len(holders) > 1 else "")
    elif "opens_in" in fields:
        who = f"closed for {fields['opens_in']} s after its last holder"
    return f"lock {fields['name']} is {who}; others waiting: {fields['queue']}"


def _mode_conflict(fields: Fields) -> str:
    if "owner" in fields:
        text = "{owner} has lock {name} or waits for it as {mode} already; end that first"
    elif fields["limit"] is None:
        text = "lock {name} is used as no semaphore now"
    else:
        text = "lock {name} is a semaphore of {limit} now: say permits and limit"
    return text.format_map(fields)


def _deadlock(fields: Fields) -> str:
    told = ", ".join(f"{wait['owner']} waits for {wait['name']}" for wait in fields["cycle"])
    if "others" in fields:
        told += f", and {fields['others']} others in that circle"
    return f"it would never end: {told}; release what you hold first"


def _forbidden(fields: Fields) -> str:
    if "identity" not in fields:
        return "another of the locks that are wanted at once is forbidden"
    rule = "{verb} {kind} {name}".format_map(fields).rstrip()
    return f"{fields['identity']} may not do this: no role of it allows '{rule}'"


def _guard_failed(fields: Fields) -> str:
    guard = fields["guard"]
    if "lock" in guard:
        what = "lock {lock} with token {token}"
    elif "member" in guard:
        what = "{member} as the owner of {key} in ring {ring}"
    else:
        what = "version {version} of ring {ring}" if "ring" in guard else "session {session}"
    return f"the guard on {what.format_map(guard)} does not hold; nothing was begun"


def _transaction_decided(fields: Fields) -> str:
    if "key" in fields:
        return "{key} is {state} already".format_map(fields)
    why = f" ({fields['reason']})" if fields["reason"] else ""
    return f"transaction {fields['id']} is decided: {fields['decision']}{why}"


def _ring_in_use(fields: Fields) -> str:
    return (
        f"ring {fields['ring']} has {fields['members']} members, and waits for"
        f" {len(fields['waiting'])} that left: take them out, and let them acknowledge or end their"
        " sessions"
    )


def _votes_missing(fields: Fields) -> str:
    return f"transaction {fields['id']} waits for the votes of {', '.join(fields['missing'])}"


def _unauthenticated(fields: Fields) -> str:
    return "this cluster wants a credential" + (" now" if "waiting" in fields else "")


_FIELDS: Final = {
    "deadlock": ("cycle",),
    "key-reused": ("field",),
    "limit-mismatch": ("name", "limit"),
    "limit-reached": ("field", "limit", "retry_after"),
    "lock-held": ("name", "reason", "holders", "queue", "retry_after"),
    "malformed": ("field", "limit", "allowed"),
    "mode-conflict": ("name", "mode", "permits", "limit"),
    "not-holder": ("name", "token"),
    "transaction-open": ("id", "state"),
    "unauthenticated": ("reason",),
    "unknown-participant": ("id", "participant"),
    "wait-cancelled": ("name",),
}
"""The fields that level 1 knows, where later levels have more."""

_SENTENCES: Final[dict[str, str | Callable[[Fields], str]]] = {
    "access-begun": "credentials are asked for already",
    "access-open": "nobody is asked for a credential yet: begin with an admin's",
    "already-held": "{grant[owner]} holds lock {name} already (token {grant[token]})",
    "already-prepared": "a value is prepared under {key}; decide it first",
    "deadlock": _deadlock,
    "forbidden": _forbidden,
    "forbidden:not-yours": "session {session} is not {identity}'s",
    "forgotten": "transaction {id} ended and is forgotten; who has not finished rolls back",
    "grant-over": (
        "this request was granted lock {name} (token {token}), and that grant is over; acquire it"
        " under a new Idempotency-Key"
    ),
    "guard-failed": _guard_failed,
    "internal-error": (
        "applying entry {index} failed and was undone: this is a bug, please report it"
    ),
    "key-reused": "the Idempotency-Key {key} stands for another request; take a new one",
    "last-admin": "nobody could change access any more; make another admin first",
    "limit-mismatch": (
        "lock {name} is a semaphore of {limit} as long as it is used, not of {wanted}"
    ),
    "limit-reached:answer-size": (
        "the answer has {size} bytes and cannot be kept under an Idempotency-Key; nothing was"
        " executed"
    ),
    "limit-reached:credentials": "{identity} has {limit} credentials; delete one",
    "limit-reached:entries": "there are {limit} {field}",
    "limit-reached:handoff-members": (
        "session {session} has {members} members in rings that hand over, and may not have"
        " more: open another session"
    ),
    "limit-reached:handoff-points": (
        "a member of ring {ring}, which hands over, may have {limit}"
        " points: use fewer virtual_nodes or less weight"
    ),
    "limit-reached:holdings": "session {session} holds {limit} things, and may not hold more",
    "limit-reached:joined": "{limit} requests of this holder wait for lock {name} already",
    "limit-reached:key-bytes": (
        "{limit} bytes of Idempotency-Keys are kept, and none is forgotten early; try again later,"
        " or without a key"
    ),
    "limit-reached:keys": (
        "{limit} Idempotency-Keys of this caller are kept, and none is forgotten early; try again"
        " later, or without a key"
    ),
    "limit-reached:marks": "{limit} commits were forgotten so; each stays marked for ever",
    "limit-reached:queue": "{limit} wait for lock {name}; more are not taken",
    "limit-reached:reentrant": "this holder took lock {name} {limit} times; more are not counted",
    "limit-reached:ring-members": "ring {ring} has {limit} members, and may not have more",
    "limit-reached:ring-points": (
        "ring {ring} would have {points} points: use fewer virtual_nodes or less weight"
    ),
    "limit-reached:roles-of-one": "an identity has at most {limit} roles",
    "limit-reached:rules": "a role has at most {limit} rules",
    "limit-reached:search": "more than {limit} waits would have to be looked at for a deadlock",
    "limit-reached:slots": (
        "{limit} slots are kept; claim others when some are over, or keep them for less long"
    ),
    "lock-held": _lock_held,
    "malformed:callback-url": "a URL is too long",
    "malformed:expire": "expire is up to 86400 seconds",
    "malformed:guard": "a guard is on a lock, a ring or a session",
    "malformed:guarded-rings": "keys of {rings} rings are guarded; allowed: {limit} rings",
    "malformed:guards": "at most 64 guards are taken",
    "malformed:handoff-weight": (
        "members of ring {ring}, a {hash} ring that hands over, have weight 1"
    ),
    "malformed:identity": "identities do not begin with @",
    "malformed:lock-names": "names are 1 to {limit} different ones",
    "malformed:lock-ttl": "the ttl of a lock is 1 ms to 86400 s",
    "malformed:no-lease": "a lock without a session needs a ttl",
    "malformed:no-votes": "at least one vote is needed",
    "malformed:participants": "1 to 64 different participants are needed",
    "malformed:permits": "{field} is 1 to {limit} here",
    "malformed:permits-alone": "permits are those of a semaphore: say its limit too",
    "malformed:replicas": "replicas is 1 to 1000",
    "malformed:retention": "the retention is 1 ms to 30 days",
    "malformed:rollback-value": 'the value "0" means rollback and cannot be prepared',
    "malformed:session-ttl": "the ttl of a session is 2 to 86400 seconds",
    "malformed:shared-semaphore": "a semaphore is not shared: leave out mode, or limit",
    "malformed:slot-retention": "a slot is kept for 1 ms to 30 days",
    "malformed:timeout": "the timeout is 1 ms to 86400 s",
    "malformed:virtual-nodes": "virtual_nodes is 1 to 1024",
    "malformed:weight": "the weight is 0.01 to 100",
    "mode-conflict": _mode_conflict,
    "not-holder": "{owner} does not hold lock {name} with token {token}; acquire it anew",
    "not-holder:value": "lock {name} is not held with this value",
    "not-prepared": "no such value is prepared under {key}",
    "outcome-lost": (
        "what became of transaction {id} of {cluster} is not in the data that this cluster"
        " began with: compare what its participants did, and finish the others alike"
    ),
    "ring-in-use": _ring_in_use,
    "role-in-use": "{identity} has the role {role}",
    "session-gone": "session {session} has ended; open a new one",
    "session-needed": "ring {ring} hands over, so its members need a session: open one",
    "slot-taken": "{owner} has slot {slot} of {name}",
    "transaction-decided": _transaction_decided,
    "transaction-exists": "{key} is transaction {id}, which is {state}",
    "transaction-open:ack": "transaction {id} is not decided; nothing can be acknowledged yet",
    "transaction-open:forget": "transaction {id} is not decided; roll it back first",
    "transaction-open:retry": "transaction {id} is not decided; there is nothing to tell yet",
    "unauthenticated": _unauthenticated,
    "unauthenticated:unknown": "this credential stands for nobody",
    "unknown-credential": "there is no credential {credential}",
    "unknown-identity": "there is no identity {identity}",
    "unknown-participant": "transaction {id} has no participant {participant}",
    "unknown-participant:begin": "{participant} is no participant",
    "unknown-ring": "there is no ring {ring}",
    "unknown-role": "there is no role {role}",
    "unknown-session": "there is no session {id}, or it has ended",
    "unknown-transaction": "transaction {id} was never begun here; that does not mean it aborted",
    "unknown-version": "ring {ring} is at version {current}",
    "version-conflict": (
        "ring {ring} is at version {current}, not {version}; read it and decide anew"
    ),
    "vote-conflict": "{participant} voted {vote} before; a vote cannot be changed",
    "votes-missing": _votes_missing,
    "wait-cancelled:acquire": "the acquire of lock {name} was cancelled",
    "wait-cancelled:wait": "the wait for lock {name} was cancelled",
}
