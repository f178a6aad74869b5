"""Checker for the workload `native`. The history has what a program sees, but not its requests."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from math import inf

from chaos.checkers.client_calls import PROMPT, Call
from chaos.checkers.common.clocks import CLOCKS_HONEST, is_leap
from chaos.checkers.recovery import Window, client_pauses, windows
from chaos.checkers.violation import Violation, evidence
from chaos.history import FOREVER, SECOND, History, Operation

SURVIVABLE = frozenset(
    f"{fault}-{role}" for fault in ("kill", "pause", "isolate") for role in ("leader", "follower")
) | {"hung-disk", "stalled-disk", "kill-client"}
"""Faults that leave a majority working, and all surviving clients able to reach it."""
SAFE_TTL = 15.0
"""The default ttl, which must outlast such faults, also on a busy machine."""
SCHEDULING = 3.0
"""Seconds by which a busy machine may delay the end of a call."""


def check(history: History) -> Iterator[Violation]:
    """Check what the blocking client has told its programs."""
    yield from _holders(history)
    yield from _calls(history)
    yield from _losses(history)
    yield from _leftovers(history)


def _overlapping(faults: list[Window], item: Operation, before: float = 0.0) -> list[Window]:
    """Return the faults during an operation, or in the given seconds before it."""
    begin = item.begin - before * SECOND
    return [fault for fault in faults if fault.begin <= item.end and fault.end >= begin]


def _ended(history: History, kind: str) -> Iterator[Operation]:
    """Yield the operations of a kind, except those whose process was killed."""
    return (item for item in history.of(kind) if item.end != FOREVER)


def _calls(history: History) -> Iterator[Violation]:
    """Check the exception and the duration of each call."""
    paused = client_pauses(history)
    for item in _ended(history, "native.call"):
        given, seconds = item.arguments, (item.end - item.begin) / SECOND
        timeouts = given["retry_timeout"], given.get("request_timeout") or inf
        call = Call(given["call"], given["wait"], *timeouts)
        broken = list(call.broken_promises(item.answer.get("error"), seconds))
        if seconds > call.limit + SCHEDULING and not _overlapping(paused, item):
            broken.append(f"takes {seconds:.1f} s; the limit is {call.limit:g}")
        for text in broken:
            yield Violation("client breaks its contract", f"{call.kind} {text}", evidence(item))


def _losses(history: History) -> Iterator[Violation]:
    """Check that a lease of the default length outlasts the failure of one node."""
    faults = windows(history)
    for item in _ended(history, "native.hold"):
        if item.answer.get("lost") and (ttl := item.arguments.get("ttl", 0.0)) >= SAFE_TTL:
            during = _overlapping(faults, item, before=ttl)
            if len(during) <= 1 and all(fault.kind in SURVIVABLE for fault in during):
                text = f"{item.arguments['name']} was lost although a majority was working"
                yield Violation("client loses a lease", text, evidence(item))


def _leftovers(history: History) -> Iterator[Violation]:
    """Check that the client soon frees what a caller has left, once no fault is active."""
    faults = windows(history)
    for item in _ended(history, "native.leftover"):
        since = max([item.begin, *(fault.end for fault in _overlapping(faults, item))])
        if (seconds := (item.end - since) / SECOND) > PROMPT + SCHEDULING:
            text = f"a grant or wait without a caller is still listed after {seconds:.1f} s"
            yield Violation("client leaves a grant behind", text, evidence(item))


def _holders(history: History) -> Iterator[Violation]:
    """Check that the client library never reports two holders at once, and that tokens increase.

    The library reports a lock as held until its lease may expire by the client's clock. That is
    reliable while the process runs and clocks drift by at most 1%. Otherwise only tokens order the
    holders.
    """
    held: dict[str, list[Operation]] = defaultdict(list)
    for item in history.of("native.hold"):
        held[str(item.arguments["name"])].append(item)
    honest = history.run.get(CLOCKS_HONEST) is not False
    excused = [fault.at for fault in history.faults if is_leap(fault)]
    paused = client_pauses(history)
    for name, holds in held.items():
        last = holds[0]
        for item in holds[1:]:
            if item.arguments["token"] <= last.arguments["token"]:
                text = f"{name} was held with token {item.arguments['token']} after a greater one"
                yield Violation("tokens decrease", text, evidence(last, item))
            stopped = any(
                window.begin <= last.end and window.end >= last.begin for window in paused
            ) or any(last.begin <= at <= item.begin for at in excused)
            if last.end != FOREVER and item.begin < last.end and honest and not stopped:
                text = f"two clients considered {name} held at the same time"
                yield Violation("two holders in the client library", text, evidence(last, item))
            last = item
