"""Checker for the client library's locks. The history has its holds, but not its requests."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from chaos.checkers.common.clocks import CLOCKS_HONEST, is_leap
from chaos.checkers.recovery import client_pauses
from chaos.checkers.violation import Violation, evidence
from chaos.history import FOREVER, History, Operation


def check(history: History) -> Iterator[Violation]:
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
