"""What holders believe: nobody holds a lock by his client's word while somebody else does by his.

The client says so until its lease may end, by its own clock. That is kept while its process runs,
and clocks are right to a hundredth; else the tokens tell who came later.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from chaos.checkers.common.clocks import CLOCKS_HONEST, is_leap
from chaos.checkers.recovery import windows
from chaos.checkers.violation import Violation, evidence
from chaos.history import FOREVER, History, Operation

CALLER_PAUSED = "pause-client"


def check_client_library(history: History) -> Iterator[Violation]:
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
    paused = [window for window in windows(history) if window.kind == CALLER_PAUSED]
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
