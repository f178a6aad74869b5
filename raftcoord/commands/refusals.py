"""Messages for the errors of the state machine.

An error is stored as its slug and fields, and its message is built from them when a client reads
it. The messages here can therefore be reworded freely. The slug, the field names and the codes in
`reason` are replicated state: changing them needs a new feature level (`versions`). Feature level 1
stores the frozen messages in `level_1` instead.

Write "lock {name}" without quotes: the server replaces that phrase in errors about elections.
"""

from collections.abc import Callable, Mapping
from typing import Any, Final, TypeVar

from raftcoord.errors import RaftcoordError

Fields = Mapping[str, Any]
E = TypeVar("E", bound=RaftcoordError)


def refuse(kind: type[E], /, **fields: Any) -> E:
    """Return an error with the message built from its fields.

    Args:
        kind: class of the error.
        **fields: machine-readable details. `reason` distinguishes errors with the same slug.
    """
    return kind(sentence(kind.slug, fields), **fields)


def sentence(slug: str, fields: Fields) -> str:
    """Return the message of a stored error."""
    found = SENTENCES.get(f"{slug}:{fields.get('reason')}") or SENTENCES.get(slug)
    if found is not None:
        try:
            return found.format_map(fields) if isinstance(found, str) else found(fields)
        except LookupError:
            pass  # stored by a build that had fewer fields
    return ", ".join([slug, *(f"{name}: {value}" for name, value in fields.items())])


def _lock_held(fields: Fields) -> str:
    name, holders, waiting = fields["name"], fields["holders"], fields["queue"]
    if holders:
        state = f"held by {holders[0]['owner']}" + (" and others" if len(holders) > 1 else "")
    elif "opens_in" in fields:
        state = f"closed for {fields['opens_in']} s after its last holder"
    else:
        state = "free for the first waiter in its queue"
    return f"lock {name} is {state}; other waiters: {waiting}"


def _mode_conflict(fields: Fields) -> str:
    name = fields["name"]
    if "owner" in fields:
        return (
            f"{fields['owner']} already has lock {name}, or waits for it, as {fields['mode']};"
            " release or cancel that first"
        )
    if fields["limit"] is None:
        return f"lock {name} is in use and is no semaphore: leave out permits and limit"
    return f"lock {name} is in use as a semaphore of {fields['limit']}: pass permits and limit"


def _deadlock(fields: Fields) -> str:
    waits = [f"{wait['owner']} waits for {wait['name']}" for wait in fields["cycle"]]
    if fields.get("others"):
        waits.append(f"and {fields['others']} others in that circle")
    return f"this wait would never end: {', '.join(waits)}; release what you hold first"


def _forbidden(fields: Fields) -> str:
    if "identity" not in fields:
        return "another of the locks that were requested together is forbidden"
    rule = "{verb} {kind} {name}".format_map(fields).rstrip()  # syntax of `access role --allow`
    return f"{fields['identity']} may not do this: none of its roles allows '{rule}'"


def _forced(fields: Fields) -> str:
    by = f" by {fields['by']}" if "by" in fields else ""
    return "{owner} lost lock {name}: token {token} was released by force".format_map(fields) + by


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
    if "key" in fields:  # of the simple protocol
        return "{key} is {state} already".format_map(fields)
    why = f" ({fields['reason']})" if fields["reason"] else ""
    return f"transaction {fields['id']} is decided: {fields['decision']}{why}"


def _votes_missing(fields: Fields) -> str:
    return f"transaction {fields['id']} waits for the votes of {', '.join(fields['missing'])}"


SENTENCES: Final[dict[str, str | Callable[[Fields], str]]] = {
    # Requests and idempotency keys.
    "grant-over": (
        "this request was granted lock {name} (token {token}), and that grant is over; acquire the"
        " lock under a new Idempotency-Key"
    ),
    "internal-error": (
        "applying entry {index} failed and was undone: this is a bug, please report it"
    ),
    "key-reused": "Idempotency-Key {key} was used for another request; use a new one",
    "limit-reached:answer-size": (
        "the response has {size} bytes and cannot be kept under an Idempotency-Key; nothing was"
        " executed"
    ),
    "limit-reached:keys": (
        "{limit} Idempotency-Keys of this caller are kept, and none is forgotten early; retry later"
        " or without a key"
    ),
    "limit-reached:key-bytes": (
        "{limit} bytes of Idempotency-Keys are kept, and none is forgotten early; retry later or"
        " without a key"
    ),
    "overloaded:answers": "this node has too many bytes of unacknowledged responses; retry",
    "overloaded:requests": "this node has too many requests in flight; retry",
    "stale": "this request was settled before; it was not executed again",
    # Sessions.
    "limit-reached:holdings": (
        "session {session} holds {limit} things and may not hold more; open another session"
    ),
    "malformed:session-ttl": "the ttl of a session is 2 to 86400 seconds",
    "session-gone": "session {session} has ended; open a new one",
    "unknown-session": "there is no session {id}, or it has ended",
    # Locks.
    "already-held": "{grant[owner]} holds lock {name} already (token {grant[token]})",
    "deadlock": _deadlock,
    "limit-mismatch": "lock {name} is in use as a semaphore of {limit}, not of {wanted}",
    "limit-reached:joined": "{limit} requests of this holder wait for lock {name} already",
    "limit-reached:queue": "{limit} clients wait for lock {name}, and no more may",
    "limit-reached:reentrant": "this holder has acquired lock {name} {limit} times, the maximum",
    "limit-reached:search": "more than {limit} waits would have to be searched for a deadlock",
    "lock-held": _lock_held,
    "malformed:lock-names": "names are 1 to {limit} different ones",
    "malformed:lock-ttl": "the ttl of a lock is 1 ms to 86400 s",
    "malformed:no-lease": "a lock without a session needs a ttl",
    "malformed:permits": "{field} is 1 to {limit} here",
    "malformed:permits-alone": "permits are those of a semaphore: pass its limit too",
    "malformed:shared-semaphore": "a semaphore is not shared: leave out mode, or limit",
    "mode-conflict": _mode_conflict,
    "not-holder": "{owner} does not hold lock {name} with token {token}; acquire it again",
    "not-holder:forced": _forced,
    "not-holder:value": "lock {name} is not held with this value",
    "wait-cancelled:acquire": "the acquire of lock {name} was cancelled",
    "wait-cancelled:wait": "the wait for lock {name} was cancelled",
    # Once.
    "limit-reached:slots": (
        "{limit} slots are kept; claim others when some have expired, or keep them for less long"
    ),
    "malformed:slot-retention": "a slot is kept for 1 ms to 30 days",
    "slot-taken": "{owner} has slot {slot} of {name}",
    # Rings.
    "limit-reached:handoff-members": (
        "session {session} has {members} members in rings that hand over, and may not have more:"
        " open another session"
    ),
    "limit-reached:handoff-points": (
        "a member of ring {ring}, which hands over, may have {limit} points: use fewer"
        " virtual_nodes or less weight"
    ),
    "limit-reached:ring-members": "ring {ring} has {limit} members, and may not have more",
    "limit-reached:ring-points": (
        "ring {ring} would have {points} points: use fewer virtual_nodes or less weight"
    ),
    "malformed:handoff-weight": (
        "members of ring {ring}, a {hash} ring that hands over, have weight 1"
    ),
    "malformed:replicas": "replicas is 1 to 1000",
    "malformed:virtual-nodes": "virtual_nodes is 1 to 1024",
    "malformed:weight": "the weight is 0.01 to 100",
    "precondition-failed:member": "ring {ring} already has a member {name}",
    "precondition-failed:ring": "ring {name} already exists, at version {version}",
    "ring-in-use": lambda fields: (
        f"ring {fields['ring']} has {fields['members']} members and waits for"
        f" {len(fields['waiting'])} that left: remove them, and let them acknowledge or end their"
        " sessions"
    ),
    "session-needed": "ring {ring} hands over, so its members need a session: open one",
    "unknown-member": "ring {ring} has no member {member}",
    "unknown-ring": "there is no ring {ring}",
    "unknown-version": "ring {ring} is at version {current}",
    "version-conflict": (
        "ring {ring} is at version {current}, not {version}; read it and decide again"
    ),
    # Transactions.
    "already-prepared": "a value is prepared under {key}; decide it first",
    "forgotten": (
        "transaction {id} ended and its record is gone; participants that did not finish roll back"
    ),
    "guard-failed": _guard_failed,
    "limit-reached:marks": "{limit} commits were forgotten, the maximum; each mark stays for ever",
    "malformed:callback-url": "a URL is longer than {limit} characters",
    "malformed:expire": "expire is up to 86400 seconds",
    "malformed:guard": "a guard is on a lock, a ring or a session",
    "malformed:guarded-rings": "keys of {rings} rings are guarded; allowed: {limit} rings",
    "malformed:guards": "at most {limit} guards are allowed",
    "malformed:no-votes": "at least one vote is needed",
    "malformed:participants": "1 to 64 different participants are needed",
    "malformed:retention": "the retention is 1 ms to 30 days",
    "malformed:rollback-value": 'the value "0" means rollback and cannot be prepared',
    "malformed:timeout": "the timeout is 1 ms to 86400 s",
    "not-prepared": "this value is not prepared under {key}",
    "outcome-lost": (
        "the outcome of transaction {id} of {cluster} is not in the data that this cluster began"
        " with: compare what its participants did, and finish the others alike"
    ),
    "transaction-decided": _transaction_decided,
    "transaction-exists": "{key} is transaction {id}, which is {state}",
    "transaction-open:ack": "transaction {id} is not decided; nothing can be acknowledged yet",
    "transaction-open:forget": "transaction {id} is not decided; roll it back first",
    "transaction-open:retry": "transaction {id} is not decided; there is no decision to send yet",
    "unknown-participant": "transaction {id} has no participant {participant}",
    "unknown-participant:begin": "{participant} is not among the participants",
    "unknown-transaction": "transaction {id} was never begun here; that does not mean it aborted",
    "vote-conflict": "{participant} voted {vote} before; a vote cannot be changed",
    "votes-missing": _votes_missing,
    # Access.
    "access-begun": "this cluster already requires credentials",
    "access-open": "this cluster does not require credentials yet: begin with an admin's",
    "forbidden": _forbidden,
    "forbidden:not-yours": "session {session} does not belong to {identity}",
    "last-admin": "this would leave no admin; make another admin first",
    "limit-reached:credentials": "{identity} has {limit} credentials; delete one",
    "limit-reached:entries": "there are {limit} {field}, the maximum",
    "limit-reached:roles-of-one": "an identity has at most {limit} roles",
    "limit-reached:rules": "a role has at most {limit} rules",
    "malformed:identity": "names of identities do not begin with @",
    "precondition-failed:identity": "identity {name} already exists",
    "precondition-failed:role": "role {name} already exists",
    "role-in-use": "{identity} has the role {role}",
    "unauthenticated": "this cluster requires a credential",
    "unauthenticated:unknown": "this credential is unknown",
    "unknown-credential": "there is no credential {credential}",
    "unknown-identity": "there is no identity {identity}",
    "unknown-role": "there is no role {role}",
}
"""Message templates by slug, or by `slug:reason` if a slug has several."""
