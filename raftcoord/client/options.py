"""Option types of the public API, and their validation before any request is sent."""

from __future__ import annotations

import logging
import math
import os
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from datetime import timedelta
from functools import lru_cache
from typing import Any, Final, Literal, NamedTuple, TypedDict

import msgspec

from raftcoord.client.json_values import check_value
from raftcoord.errors import Malformed
from raftcoord.shared import arguments
from raftcoord.shared.inputs import BOOLEANS

TTL: Final = 15.0
WAIT: Final = 30.0
MAX_WAIT: Final = 3_600.0
"""Seconds that one request may wait. Longer waits take several requests."""
MIN_TTL, MAX_TTL = 2.0, 86_400.0
Duration = float | timedelta
"""Seconds as a number or a numeric string, or a timedelta."""
STANDBY: Final = "RAFTCOORD_STANDBY"
"""Environment variable with the default of a client's `standby`."""
MAX_NAMED: Final = 3
"""Names of partitions that one warning shows."""
_log = logging.getLogger("raftcoord.client")
_encode: Final = msgspec.msgpack.Encoder().encode  # the encoding of the stream
_DURATIONS: Final = ("delay", "hold_at_least", "max_hold")
RETRY_TIMEOUT: Final = 10.0
"""Default seconds to keep retrying while the cluster cannot serve a request."""


class WaitOptions(TypedDict, total=False):
    """Options of `Lock.acquire`.

    Attributes:
        wait: seconds to wait; None waits forever. Defaults to the `wait` of the lock object.
        blocking_timeout: alias of `wait`, as in redis-py.
    """

    wait: Duration | None
    blocking_timeout: Duration | None


class LockOptions(WaitOptions, total=False):
    """Options of `Client.lock` and `Client.synchronized`. Durations can also be timedeltas.

    Example:
        client.lock("config", mode="shared")  # a read lock
        client.lock("gpus", limit=8, permits=2)  # a semaphore

    Attributes:
        wait: seconds to wait for the lock; None waits forever. Defaults to 30.
        blocking_timeout: alias of `wait`, as in redis-py.
        ttl: seconds after which the lock is released if this process dies, from 2 to 86,400.
            Defaults to 15. A background thread renews the lease, unless the whole process is
            stalled. The client opens one session per `ttl`, and closes it after 30 idle seconds.
            Use a few fixed values: the client may round others down, by less than 25%, so that
            they can share sessions. Round values such as 10, 45 or 300 are never changed.
        mode: `"exclusive"` (default), or `"shared"` to allow other shared holders.
        permits: number of semaphore permits to acquire. Defaults to 1.
        limit: total number of permits, up to 100,000, which makes the lock a semaphore.
        reentrant: whether the holder may acquire the lock again. Each acquire needs a release.
            Defaults to False.
        delay: seconds for which the lock stays unavailable after its holder is lost, up to 3,600.
            Defaults to 0.
        hold_at_least: seconds after the grant for which no other owner gets the lock, even if it
            is released. Up to 3,600; defaults to 0.
        max_hold: seconds after which the lock expires regardless of renewals. By default, there is
            no limit.
        meta: JSON object of up to 4 KiB that other clients see with the holder.
        on_lost: called with the grant if the lock is lost. `AsyncClient` calls it in the event
            loop, `Client` in a new thread.
        wait_for_release: if False, a release and the end of a block do not wait for the cluster.
            They return once the request is written. If no open connection can take it, they return
            at once, and after an `exec` or `os._exit` the lock may then stay for its `ttl`.
            The client retries the release, and orders its later acquires of the lock after it. A
            release by force that no renewal has shown yet goes unnoticed, and other clients and
            reads may see the lock held for a moment. A normal exit completes the release, and a
            lock that is known to be lost still raises `LockLost`. Defaults to True.
    """

    ttl: Duration
    mode: Literal["exclusive", "shared"]
    permits: int
    limit: int
    reentrant: bool
    delay: Duration
    hold_at_least: Duration
    max_hold: Duration
    meta: dict[str, Any]
    on_lost: Callable[[Any], object]
    wait_for_release: bool


class LeadOptions(WaitOptions, total=False):
    """Options of `Election.lead` and `Election.run`.

    Attributes:
        wait: seconds to wait for leadership. Defaults to None, which waits forever.
        blocking_timeout: alias of `wait`.
        ttl: seconds after which the term ends if this process dies. Defaults to 15.
        value: JSON value of up to 4 KiB to publish on becoming leader. By default, the previous
            leader's value stays.
        meta: JSON object of up to 4 KiB that other clients see with the leader.
        on_lost: called with the term if leadership is lost; see `LockOptions`.
    """

    ttl: Duration
    value: Any
    meta: dict[str, Any]
    on_lost: Callable[[Any], object]


class DeliveryOptions(TypedDict, total=False):
    """Options for the leader's requests to participants; see docs/reference/sagas.md.

    Attributes:
        retry_interval: seconds before the first retry, from 0.01 to 86,400; later intervals double.
            Defaults to 1.
        max_retry_interval: seconds at which the interval stops growing. Defaults to 300.
        request_timeout: seconds to wait for a response, up to 600. Defaults to 10.
        headers: added to each request, such as `Authorization`: up to 64, with 8 KiB of printable
            ASCII in all. No read returns them.
    """

    retry_interval: Duration | None
    max_retry_interval: Duration | None
    request_timeout: Duration | None
    headers: Mapping[str, str] | None


class StepOptions(DeliveryOptions, total=False):
    """Options for the requests of a saga or TCC transaction, besides `DeliveryOptions`.

    Attributes:
        vote_attempts: failed attempts of one step after which the transaction aborts. By default,
            only its timeout ends them. An undo is never given up.
        abort_on: HTTP statuses from 400 to 599 that refuse a step, in addition to 409.
        undo: with `"in_order"`, a saga undoes a step only after all later ones are undone. With
            `"overtake"`, the default, an undo delays the others only until its first failure.
    """

    vote_attempts: int | None
    abort_on: Iterable[int] | None
    undo: Literal["overtake", "in_order"] | None


class TransactionFields(DeliveryOptions, total=False):
    """Options of `Client.transaction`, besides `DeliveryOptions` (docs/reference/transactions.md).

    Attributes:
        decide: with `"on_request"`, the default, `commit` decides. With `"auto"`, the last vote
            does.
        votes: `"commit"` or `"abort"` by participant, to record at the start.
        retention: seconds for which a finished transaction is stored, up to 30 days. Defaults to
            one hour.
        callbacks: URL by participant, to which the leader sends the decision.
        meta: JSON object of at most 64 KiB, which reads and callbacks contain.
        key: your name for the transaction, unique until its `retention` ends.
    """

    decide: Literal["on_request", "auto"]
    votes: Mapping[str, str]
    retention: Duration
    callbacks: Mapping[str, str]
    meta: dict[str, Any]
    key: str


class TrackedOptions(StepOptions, total=False):
    """Options of `Client.saga`, `tcc` and `send`, besides `StepOptions` (docs/reference/sagas.md).

    Attributes:
        meta: JSON object of at most 64 KiB that every participant receives.
        key: your name for the transaction. Until its `retention` ends, a call with the same key,
            participants and `meta` returns it, and any other call raises TransactionExists. After
            that, the key begins a new transaction.
        retention: seconds for which a finished transaction is stored. Defaults to one hour.
    """

    meta: dict[str, Any] | None
    key: str | None
    retention: Duration | None


class RingOptions(TypedDict, total=False):
    """Options of `Ring.configure`; see docs/reference/rings.md.

    Attributes:
        hash: function that places members and keys. Defaults to `"md5"`.
        virtual_nodes: points on the ring for a member of weight 1, up to 1,024. Defaults to 128,
            or to 160 with `"ketama"`.
        replicas: number of members that `Ring.replicas` returns without `count`. Defaults to 1.
        handoff: whether a key's new owner waits until the previous owner has stopped serving it.
            Defaults to False.
        partitions: a number of equal partitions, or their names in any order. The cluster deals
            them out evenly. At most 4,096, or 1,024 with `handoff`. Omit `hash`, `virtual_nodes`
            and `replicas` with it.
    """

    hash: Literal["md5", "xxh64", "ketama"]
    virtual_nodes: int
    replicas: int
    handoff: bool
    partitions: int | Iterable[str]


class MemberFields(TypedDict, total=False):
    """Options of `Ring.join` that `Member.update` can change later.

    Attributes:
        weight: relative share of the keys, from 0.01 to 100. Defaults to 1.
        state: `"active"` (default), or `"draining"` to stay in the ring without getting keys.
        zone: failure domain. Replicas are chosen from different zones first. By default, the
            member is a zone of its own.
        address: address that other clients see with the member.
        meta: JSON object of up to 4 KiB that other clients see with the member.
    """

    weight: float
    state: Literal["active", "draining"]
    zone: str
    address: str
    meta: dict[str, Any]


class MemberOptions(MemberFields, total=False):
    """Options of `Ring.join`, besides `MemberFields`.

    `on_assigned` and `on_revoked` get a tuple of `Range` objects, for which `key in ranges` tests a
    key. Their calls never overlap: `Client` makes them in a thread of the member, `AsyncClient` in
    the event loop. If one raises, the client logs the error and retries after a second.

    Attributes:
        ttl: seconds after which the member is removed if this process dies. Defaults to 15.
        on_assigned: called with new ranges, which the member may serve once it has returned.
        on_revoked: called with the ranges that the member has lost, after their `serving` blocks.
            With `handoff`, their next owner waits for the callback, but only while this member's
            session lasts. A member that is cut off may have almost no time left.
        on_lost: called if the member was removed by force, or another client joined under its name.
            After an expired session the member rejoins automatically instead.
        run: called with each of the member's partitions, in a ring with `partitions` and `handoff`.
            `Client` passes a `Partition`, in a thread of its own. `AsyncClient` takes an
            `async def`, and passes an `AsyncPartition`, in a task of its own. If the function
            returns or raises while the member has the partition, it is called again after a second.
            A partition's next owner waits for it, with the same limit as for `on_revoked`.
    """

    ttl: Duration
    on_assigned: Callable[[Any], object]
    on_revoked: Callable[[Any], object]
    on_lost: Callable[[], object]
    run: Callable[[Any], object]


class LockSpec(msgspec.Struct, frozen=True):
    """Description of the locks to acquire; see `LockOptions`.

    Args:
        kind: `locks` or `elections`.
        fields: further fields of the acquire request.
    """

    names: tuple[str, ...]
    ttl: float
    kind: str = "locks"
    fields: Mapping[str, Any] = {}
    reentrant: bool = False
    wait_for_release: bool = True

    @property
    def paths(self) -> list[str]:
        """The registry path of each name."""
        return [f"{self.kind}/{name}" for name in self.names]

    @property
    def is_simple(self) -> bool:
        """Whether this is a single lock without `max_hold`, as the fast path requires."""
        return self.kind == "locks" and len(self.names) == 1 and "max_hold" not in self.fields

    @property
    def sharing(self) -> tuple[Any, ...]:
        """Mode, permits and limit, which must match in a reentrant acquire."""
        fields = self.fields
        return fields.get("mode", "exclusive"), fields.get("permits"), fields.get("limit")

    def request_body(self, session: int, owner: str, wait: float) -> dict[str, Any]:
        """Return the body of an acquire request that waits for up to `wait` seconds."""
        body = {**self.fields, "session": session, "owner": owner}
        if wait:
            body["wait"] = min(max(round(wait, 3), 0.0), MAX_WAIT)
        return body


class AcquireOptions(NamedTuple):
    """Validated options of a lock or an election. `wait` is in seconds."""

    spec: LockSpec
    wait: float
    on_lost: Callable[[Any], object] | None


def parse_lock_options(names: tuple[Any, ...], options: Mapping[str, Any]) -> AcquireOptions:
    """Validate the arguments of `Client.lock`. Raises Malformed, TypeError."""
    if not names:
        raise Malformed("no name was given for the lock", field="name", allowed="one, or up to 64")
    if isinstance(names[0], list | tuple | set | frozenset):
        text = "for several locks, call lock(*names); for one, join the parts into one str"
        raise arguments.WrongType(text, field="name", allowed="a str each")
    for name in names[1:]:
        if not isinstance(name, str):
            text = (
                f"name must be a str, not {type(name).__name__}, and each positional argument names"
                " another lock: pass a duration as ttl= or wait=, and join the parts of one name"
            )
            raise arguments.WrongType(text, field="name", allowed="a str each")
    parsed = _parse("locks", names, options, LockOptions, WAIT)
    if parsed.spec.reentrant and len(names) > 1:
        text = "reentrant=True is not supported for several locks at once"
        raise Malformed(text, field="reentrant", allowed="False")
    return parsed


def parse_lead_options(name: str, options: Mapping[str, Any]) -> AcquireOptions:
    """Validate the arguments of `Election.lead`. Raises Malformed, TypeError."""
    return _parse("elections", (name,), options, LeadOptions, None)


def _parse(
    kind: str, names: tuple[str, ...], options: Mapping[str, Any], known: type, wait: float | None
) -> AcquireOptions:
    names = tuple([arguments.name("name", name) for name in names])
    hashable = dict(options)
    on_lost = hashable.pop("on_lost", None)  # the cache must not keep the callback alive
    cached = None
    # TypeError: an unhashable value, or an invalid option that the uncached call raises again.
    with suppress(TypeError):
        cached = _parse_fields_cached(known, wait, **hashable)
    ttl, seconds, fields, reentrant, waits = cached or _parse_fields(known, wait, **hashable)
    if fields:
        check_values(fields)
    return AcquireOptions(LockSpec(names, ttl, kind, fields, reentrant, waits), seconds, on_lost)


def _parse_fields(
    known: type, wait: float | None, /, **options: Any
) -> tuple[float, float, dict[str, Any], bool, bool]:
    """Return the TTL, the seconds to wait, the request's fields, `reentrant`, `wait_for_release`.

    Args:
        known: TypedDict that lists the allowed options.
        wait: default of the `wait` option.
    """
    check_options(options, known)
    fields = {key: value for key, value in options.items() if value is not None}
    for option in WaitOptions.__annotations__:
        fields.pop(option, None)
    given = {option: options[option] for option in WaitOptions.__annotations__ if option in options}
    seconds = parse_wait({"wait": wait, **given})
    ttl = parse_ttl(fields.pop("ttl", TTL))
    for option in _DURATIONS:
        if option in fields:
            fields[option] = arguments.seconds(option, fields[option])
    reentrant = _pop_flag(fields, "reentrant", default=False)
    wait_for_release = _pop_flag(fields, "wait_for_release", default=True)
    check_fields(fields)
    return ttl, seconds, fields, reentrant, wait_for_release


def _pop_flag(fields: dict[str, Any], option: str, *, default: bool) -> bool:
    value = fields.pop(option, default)
    if not isinstance(value, int):  # "false" would be true
        text = f"{option} is {arguments.shown(value)}; allowed: True, False"
        raise arguments.WrongType(text, field=option, allowed="True, False")
    return bool(value)


_parse_fields_cached: Final = lru_cache(256, typed=True)(_parse_fields)
"""Most programs use only a few distinct sets of options."""


def parse_ring_options(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options of a ring as the API's fields. Raises Malformed.

    Call it in the program's thread: `partitions` may be a lazy query of a database.
    """
    fields = {name: value for name, value in options.items() if value is not None}
    partitions = fields.get("partitions")
    if isinstance(partitions, Iterable) and not isinstance(partitions, str | bytes):
        fields["partitions"] = [arguments.name("a name in partitions", each) for each in partitions]
        if padded := sorted(filter(_is_padded, fields["partitions"])):
            _warn_of_padding(", ".join(map(arguments.shown, padded[:MAX_NAMED])), len(padded))
    check_fields(fields)
    return fields


def _is_padded(name: str) -> bool:
    return name != name.strip() or "\N{BYTE ORDER MARK}" in name


@lru_cache(64)  # a program may pass the same list every few seconds
def _warn_of_padding(examples: str, count: int) -> None:
    text = (
        "partitions has names with a byte order mark or with space around them (%d, such as %s);"
        " they are kept as they are. If that is a mistake, strip them, or read their file with"
        " encoding='utf-8-sig'"
    )
    _log.warning(text, count, examples)


def parse_member_options(
    options: Mapping[str, Any],
) -> tuple[float, dict[str, Any], dict[str, Any]]:
    """Return the TTL, the API's fields and the callbacks. Raises Malformed, TypeError."""
    check_options(options, MemberOptions)
    fields = {key: value for key, value in options.items() if value is not None}
    hooks = {key: fields.pop(key, None) for key in ("on_assigned", "on_revoked", "on_lost", "run")}
    ttl = parse_ttl(fields.pop("ttl", TTL))
    check_fields(fields)
    check_values(fields)
    return ttl, fields, hooks


def parse_transaction_options(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options of a transaction as the API's fields. Raises Malformed."""
    fields = {name: value for name, value in options.items() if value is not None}
    for name in ("retention", "retry_interval", "max_retry_interval", "request_timeout"):
        if name in fields:
            fields[name] = arguments.seconds(name, fields[name])
    if isinstance(statuses := fields.get("abort_on"), int):
        fields["abort_on"] = [statuses]
    elif isinstance(statuses, Iterable) and not isinstance(statuses, str | bytes):
        fields["abort_on"] = list(statuses)
    if "headers" in fields:
        fields["headers"] = _parse_headers(fields["headers"])
    check_fields(fields)
    return fields


def _parse_headers(headers: object) -> dict[str, str]:
    """Return headers as a dict. Raises WrongType, which never quotes a value."""
    if not isinstance(headers, Mapping):
        text = f"headers must be a dict from name to value, not {type(headers).__name__}"
        raise arguments.WrongType(text, field="headers", allowed="a dict")
    return {
        arguments.text("a name in headers", name): arguments.text("a value in headers", value)
        for name, value in headers.items()
    }


def parse_retry_timeout(value: Duration) -> float:
    """Return a client's `retry_timeout` in seconds. Raises Malformed."""
    return arguments.seconds("retry_timeout", value, positive=True, high=math.inf)


def parse_request_timeout(value: Duration | None) -> float:
    """Return a client's `request_timeout` in seconds; infinity for None. Raises Malformed."""
    if value is None:
        return math.inf
    return arguments.seconds("request_timeout", value, positive=True, high=math.inf)


def parse_standby(value: bool | None) -> bool:
    """Return a client's `standby`; None reads RAFTCOORD_STANDBY. Raises Malformed."""
    untyped: Any = value
    if not isinstance(untyped, bool | None):  # "off" would count as true
        text = f"standby must be True, False or None, not {type(untyped).__name__}"
        raise arguments.WrongType(text, field="standby", allowed="a bool")
    if value is not None:
        return value
    word = os.environ.get(STANDBY, "").strip().lower()
    if not word:
        return True
    if word in BOOLEANS:
        return BOOLEANS[word]
    text = f"{STANDBY} is {word!r}; use true or false"
    raise Malformed(text, field="standby", allowed="true or false")


def parse_ttl(value: Duration) -> float:
    """Return a session's TTL in seconds. Raises Malformed."""
    return arguments.seconds("ttl", value, low=MIN_TTL, high=MAX_TTL)


def check_fields(fields: Mapping[str, Any], encode: Callable[[Any], bytes] = _encode) -> None:
    """Raise WrongType for a field with a value that cannot be encoded."""
    for field, value in fields.items():
        try:
            encode(value)
        except (TypeError, OverflowError, UnicodeEncodeError, RecursionError) as error:
            text = f"{field} cannot be sent as JSON: {error}"
            raise arguments.WrongType(text, field=field, allowed="a JSON value") from error


def check_values(options: Mapping[str, Any]) -> None:
    """Apply `check_value` to the program's own data in these options."""
    for field in ("meta", "value"):
        if field in options:
            check_value(field, options[field])


def check_options(options: Mapping[str, Any], known: type) -> None:
    """Do the same as `check_known`, with advice for the options of other lock libraries."""
    if "timeout" in options:
        raise TypeError("timeout= is ambiguous: use ttl= for the lease, wait= for the time to wait")
    if "blocking" in options:
        raise TypeError(
            "blocking= is not supported: pass wait=None to wait forever, or wait=0 to get"
            " LockTimeout at once"
        )
    check_known(options, known)


def check_known(options: Mapping[str, Any], known: type) -> None:
    """Raise TypeError for an option that `known`, a TypedDict, does not have."""
    for option in options:
        if option not in known.__annotations__:
            raise TypeError(
                f"unknown option {option}=; allowed: {', '.join(known.__annotations__)}"
            )


def parse_wait(options: Mapping[str, Any]) -> float:
    """Return how long to wait, in seconds; infinity means forever. Raises Malformed, TypeError."""
    check_options(options, WaitOptions)
    for option in ("blocking_timeout", "wait"):
        if options.get(option) is not None:
            return arguments.seconds(option, options[option], high=math.inf)
    return math.inf
