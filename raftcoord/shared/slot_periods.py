"""The default retention of a slot, which outlasts the period that the slot's name ends with.

Nodes apply it to a claim without a retention. The Python client applies it too, because a node of
an older version would keep every slot for a day. The state machine only sees the result.
"""

import re
from typing import Final

_HOUR: Final = 3_600_000
_DAY: Final = 24 * _HOUR
_RETENTIONS: Final = {
    "date": 26 * _HOUR,  # a day has 25 hours when summer time ends
    "week": 8 * _DAY,
    "month": 32 * _DAY,
    "quarter": 93 * _DAY,
}
# Only these forms count, with or without leading zeros: a slot like `202701` or `2027` may well be
# a customer's number.
_PERIOD: Final = re.compile(
    r"(?<!\d)20\d\d(?:-(?P<date>\d\d?-\d\d?)|-?(?P<week>W\d\d?)"
    r"|-(?P<month>0?[1-9]|1[0-2])|-?(?P<quarter>Q[1-4]))\Z",
    re.ASCII,
)


def period_retention(slot: str) -> int | None:
    """Return the milliseconds that outlast a slot's period, or None if the slot names none."""
    period = _PERIOD.search(slot)
    return None if period is None else _RETENTIONS[str(period.lastgroup)]
