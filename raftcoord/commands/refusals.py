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
        state = "reserved for the first waiter in its queue"
    return f"lock {name} is {state}; other waiters: {waiting}; retry later or wait for it"


def _mode_conflict(fields: Fields) -> str:
    name = fields["name"]
    if "owner" in fields:
        return (
            f"{fields['owner']} already holds or awaits lock {name} in {fields['mode']} mode;"
            " release or cancel that first"
        )
    if fields["limit"] is None:
        return f"lock {name} is in use and is not a semaphore; omit permits and limit"
    return f"lock {name} is in use as a semaphore of {fields['limit']}; pass permits and limit"


def _deadlock(fields: Fields) -> str:
    waits = [f"{wait['owner']} waits for {wait['name']}" for wait in fields["cycle"]]
    if fields.get("others"):
        waits.append(f"and {fields['others']} others in the cycle")
    return f"waiting would deadlock: {', '.join(waits)}; release your locks first"


def _forbidden(fields: Fields) -> str:
    if "identity" not in fields:
        return "permission is missing for another lock in this request"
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
    return f"the guard on {what.format_map(guard)} does not hold; nothing was changed"


def _transaction_decided(fields: Fields) -> str:
    if "key" in fields:  # of the simple protocol
        return "{key} is already {state}".format_map(fields)
    why = f" ({fields['reason']})" if fields["reason"] else ""
    return f"transaction {fields['id']} is already decided: {fields['decision']}{why}"


def _votes_missing(fields: Fields) -> str:
    missing = ", ".join(fields["missing"])
    return f"transaction {fields['id']} lacks the votes of {missing}; commit after they have voted"


def _out_of_memory(fields: Fields) -> str:
    feature, name, owner = fields["field"], fields["name"], fields["owner"]
    what = "idempotency keys" if feature == "idempotency" else feature
    size = f"{fields['limit'] / (1 << 20):,.0f} MiB"
    limit = f"the memory budget of {size}" if name == "memory" else f"their limit of {size}"
    if fields["reason"] == "memory":
        cause = f"there is no space for more {what} within {limit}"
    else:
        whose = f" of {owner}" if owner else ""
        cause = f"the {what}{whose} have used up their share of {limit}"
    return (
        f"{cause}; nothing was changed; retry when some have ended, or raise the limit with"
        f" `raftcoord budget set --{name} SIZE`"
    )


SENTENCES: Final[dict[str, str | Callable[[Fields], str]]] = {
    # The memory budget.
    "limit-reached:memory": _out_of_memory,
    "limit-reached:share": _out_of_memory,
    "malformed:memory-limit": "{field} must be 1 MiB to 1 TiB, or 0 for no limit",
    # Requests and idempotency keys.
    "grant-over": (
        "this request was granted lock {name} (token {token}), but the grant has ended; acquire it"
        " again with a new Idempotency-Key"
    ),
    "internal-error": (
        "applying entry {index} failed and was rolled back; this is a bug, please report it"
    ),
    "key-reused": "Idempotency-Key {key} was used for another request; use a new one",
    "limit-reached:answer-size": (
        "the response of {size} bytes exceeds the limit of {limit} for an Idempotency-Key, so the"
        " request was not executed; retry without a key"
    ),
    "limit-reached:keys": (
        "this caller has reached the limit of {limit} unexpired Idempotency-Keys; retry later or"
        " without a key"
    ),
    "limit-reached:key-bytes": (
        "unexpired Idempotency-Keys have reached the limit of {limit} bytes; retry later or"
        " without a key"
    ),
    "overloaded:answers": "this node has too many bytes of unacknowledged responses; retry",
    "overloaded:requests": "this node has too many requests in flight; retry",
    "stale": "this is a late duplicate of a completed request; it was not executed",
    "stale:lane": "Idempotency-Key {key} has a successor in its lane, so it was not executed now",
    # Sessions.
    "limit-reached:holdings": (
        "session {session} would exceed the limit of {limit} locks, waits, keys, ring members and"
        " transactions; open another session"
    ),
    "malformed:session-ttl": "the ttl of a session must be 2 to 86400 seconds",
    "session-gone": "session {session} has ended; open a new one",
    "unknown-session": "session {id} does not exist or has ended",
    # Locks.
    "already-held": (
        "{grant[owner]} already holds lock {name} (token {grant[token]}); use that grant or"
        " release it first"
    ),
    "deadlock": _deadlock,
    "limit-mismatch": (
        "lock {name} is in use as a semaphore with limit {limit}, not {wanted}; pass the same"
        " limit or wait until it is unused"
    ),
    "limit-reached:joined": (
        "this holder already has {limit} requests waiting for lock {name}; wait for their result"
    ),
    "limit-reached:queue": "the queue of lock {name} is full ({limit} waiters); retry later",
    "limit-reached:reentrant": (
        "this holder has acquired lock {name} {limit} times, the maximum; release it first"
    ),
    "limit-reached:search": (
        "deadlock detection would have to examine more than {limit} waits; retry later or release"
        " your other locks first"
    ),
    "lock-held": _lock_held,
    "malformed:lock-names": "names must list 1 to {limit} distinct locks",
    "malformed:lock-ttl": "the ttl of a lock must be 1 ms to 86400 s",
    "malformed:no-lease": "a lock without a session needs a ttl",
    "malformed:permits": "{field} must be 1 to {limit}",
    "malformed:permits-alone": "permits applies only to a semaphore; pass limit too",
    "malformed:shared-semaphore": "a semaphore cannot use shared mode; omit mode or limit",
    "mode-conflict": _mode_conflict,
    "not-holder": "{owner} does not hold lock {name} with token {token}; acquire it again",
    "not-holder:forced": _forced,
    "not-holder:value": "lock {name} is not held with this value; it may have expired",
    "wait-cancelled:acquire": "the acquire of lock {name} was cancelled",
    "wait-cancelled:wait": "the wait for lock {name} was cancelled",
    # Once.
    "limit-reached:slots": (
        "the limit of {limit} slots is reached; retry when some have expired, and consider a"
        " shorter retention"
    ),
    "malformed:slot-retention": "the retention of a slot must be 1 ms to 30 days",
    "slot-taken": "slot {slot} of {name} is already claimed by {owner}",
    # Keys.
    "limit-reached:commit-bytes": (
        "one commit may compare, replace or delete values of {limit} bytes together; nothing was"
        " changed; split it, or delete with a limit"
    ),
    "limit-reached:commit-keys": (
        "one commit may compare or change {limit} keys; nothing was changed; split it, or delete"
        " with a limit"
    ),
    "not-a-counter:overflow": "the sum for key {key} exceeds 64 bits; nothing was changed",
    "not-a-counter:value": "the value of key {key} is not a whole number; put one first",
    "revision-forgotten:keys": "the keys are already compacted to version {oldest}",
    "unknown-key": "key {key} does not exist",
    "unknown-version:keys": "the keys have no version {version}; the latest is {current}",
    # Rings.
    "limit-reached:handoff-members": (
        "session {session} has {members} members in handoff rings, the maximum; open another"
        " session"
    ),
    "limit-reached:handoff-points": (
        "a member of handoff ring {ring} may have at most {limit} points; lower virtual_nodes or"
        " the weight"
    ),
    "limit-reached:ring-members": "ring {ring} has {limit} members, the maximum; remove one first",
    "limit-reached:ring-points": (
        "ring {ring} would have {points} points, more than the limit of {limit}; lower"
        " virtual_nodes or the weights"
    ),
    "malformed:handoff-weight": "ring {ring} uses {hash} with handoff, so weight must be 1",
    "malformed:replicas": "replicas must be 1 to 1000",
    "malformed:virtual-nodes": "virtual_nodes must be 1 to 1024",
    "malformed:weight": "weight must be 0.01 to 100",
    "precondition-failed:member": "ring {ring} already has a member {name}",
    "precondition-failed:ring": "ring {name} already exists, at version {version}",
    "ring-in-use": lambda fields: (
        f"ring {fields['ring']} has {fields['members']} members, and"
        f" {len(fields['waiting'])} former members have not acknowledged; remove all members, then"
        " let them acknowledge or end their sessions"
    ),
    "session-needed": "members of handoff ring {ring} need a session; open one and pass it",
    "unknown-member": "ring {ring} has no member {member}",
    "unknown-ring": "ring {ring} does not exist",
    "unknown-version": "ring {ring} has no version {version}; the latest is {current}",
    "version-conflict": (
        "ring {ring} is at version {current}, not {version}; read it again and retry"
    ),
    # Transactions.
    "already-prepared": "a value is already prepared under {key}; commit it or roll it back first",
    "forgotten": (
        "transaction {id} has ended and its record has expired; unfinished participants must roll"
        " back"
    ),
    "guard-failed": _guard_failed,
    "limit-reached:marks": (
        "{limit} commits have been forgotten, the maximum, and their markers are permanent;"
        " acknowledge this one instead"
    ),
    "limit-reached:results": (
        "the results of a transaction may have {limit} bytes together; vote with a smaller result"
    ),
    "limit-reached:tracked-bytes": (
        "transactions with ask or callbacks have reached the limit of {limit} bytes; retry later,"
        " resolve stuck ones, or pass a shorter retention"
    ),
    "malformed:abort-on": "abort_on may list only the statuses 400 to 599",
    "malformed:ask-timeout": "timeout must be 1 ms to 30 days",
    "malformed:callback-url": "a callback URL may have at most {limit} characters",
    "malformed:dtm-branch": "this branch_id is taken, with other URLs or data; use a new one",
    "malformed:dtm-branches": "a dtm transaction may have at most {limit} branches",
    "malformed:dtm-bytes": (
        "the payloads, URLs and headers of a dtm transaction may have {limit} bytes together"
    ),
    "malformed:dtm-gid": (
        "the gid belongs to transaction {id}, which has another trans_type or was forgotten"
    ),
    "malformed:expire": "expire must be positive and at most 86400 seconds",
    "malformed:guard": (
        "a guard must have (lock, token), (ring, version), (ring, key, member) or (session)"
    ),
    "malformed:guarded-rings": (
        "the guards cover keys of {rings} rings; at most {limit} are allowed"
    ),
    "malformed:guards": "at most {limit} guards are allowed",
    "malformed:headers": "the names and values of headers may have {limit} bytes together",
    "malformed:no-votes": "at least one vote is needed",
    "malformed:option-seconds": "{field} must be 1 ms to {limit} s",
    "malformed:participants": "participants must list 1 to 64 distinct names",
    "malformed:result": "a result may have at most {limit} bytes as JSON",
    "malformed:result-without-ask": "only a transaction with ask keeps results; omit result",
    "malformed:retention": "retention must be 1 ms to 30 days",
    "malformed:retry-intervals": "max_retry_interval must be at least retry_interval",
    "malformed:rollback-value": 'the value "0" means rollback and cannot be prepared',
    "malformed:timeout": "timeout must be 1 ms to 86400 s",
    "malformed:vote-attempts": "vote_attempts must be 1 to {limit}",
    "not-prepared": "this value is not prepared under {key}",
    "outcome-lost": (
        "the outcome of transaction {id} of {cluster} is not in the data that this cluster was"
        " restored from; check how its participants finished, and finish the rest the same way"
    ),
    "transaction-decided": _transaction_decided,
    "transaction-exists": (
        "key {key} belongs to transaction {id}, which is {state}; use another key"
    ),
    "transaction-open:ack": "transaction {id} is not decided; acknowledge it after the decision",
    "transaction-open:forget": "transaction {id} is not decided; roll it back first",
    "transaction-open:retry": "transaction {id} is not decided; there is no decision to send yet",
    "unknown-participant": "transaction {id} has no participant {participant}",
    "unknown-participant:begin": "{participant} is not among the participants",
    "unknown-transaction:dtm-gid": "the gid was never prepared, or its record has expired",
    "unknown-transaction": (
        "transaction {id} was never begun in this cluster; do not treat it as aborted"
    ),
    "vote-conflict": "{participant} has already voted {vote}; a vote cannot be changed",
    "votes-missing": _votes_missing,
    # Access.
    "access-begun": "this cluster already requires credentials",
    "access-open": (
        "this cluster does not require credentials yet; create the first admin with 'raftcoord"
        " access begin'"
    ),
    "forbidden": _forbidden,
    "forbidden:not-yours": "session {session} does not belong to {identity}",
    "last-admin": "this change would leave no admin; create another admin first",
    "limit-reached:credentials": (
        "{identity} has {limit} credentials, the maximum; delete one first"
    ),
    "limit-reached:entries": "the cluster has {limit} {field}, the maximum; delete one first",
    "limit-reached:roles-of-one": "an identity may have at most {limit} roles",
    "limit-reached:rules": "a role may have at most {limit} rules",
    "malformed:identity": "the name of an identity must not begin with @",
    "precondition-failed:identity": "identity {name} already exists",
    "precondition-failed:role": "role {name} already exists",
    "role-in-use": "role {role} is assigned to {identity}; remove it from that identity first",
    "unauthenticated": "this cluster requires a credential",
    "unauthenticated:unknown": "this credential is unknown; it may have been revoked",
    "unknown-credential": "credential {credential} does not exist",
    "unknown-identity": "identity {identity} does not exist",
    "unknown-role": "role {role} does not exist",
}
"""Message templates by slug, or by `slug:reason` if a slug has several."""
