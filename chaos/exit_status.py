"""The exit statuses of all chaos commands. Those from 64 to 70 follow sysexits(3)."""

from __future__ import annotations

VALID = 0
VIOLATION = 1
UNKNOWN = 2
"""No violation was found, but a checker could not decide, or a required situation never arose."""
USAGE = 64
UNREADABLE = 65
"""A history, schedule or results file is missing or invalid."""
UNAVAILABLE = 69
"""The test could not run."""
BUG = 70
INTERRUPTED = 130

HELP = (
    f"exit status: {VALID} valid, {VIOLATION} violation, {UNKNOWN} validity unknown,"
    f" {USAGE} usage error, {UNREADABLE} missing or invalid file, {UNAVAILABLE} could not run,"
    f" {BUG} bug in chaos, {INTERRUPTED} Ctrl-C or SIGTERM before any violation"
)


def of_checks(*, violated: bool, undecided: bool = False, interrupted: bool = False) -> int:
    """Return the status of a command that has checked something. A violation always wins."""
    if violated:
        return VIOLATION
    if interrupted:
        return INTERRUPTED
    return UNKNOWN if undecided else VALID
