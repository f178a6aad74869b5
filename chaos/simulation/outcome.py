"""The result of a simulated run, as plain values that can be sent between processes."""

from __future__ import annotations

from msgspec import Struct


class Step(Struct, frozen=True, forbid_unknown_fields=True):
    """One fault of a schedule.

    Args:
        at: virtual seconds since the start of the run.
        fault: name of the fault.
        seed: seeds the step's random choices (victims, durations), so that removing other steps
            does not change them.
    """

    at: float
    fault: str
    seed: int


class Failure(Struct, frozen=True):
    """The violation that ended a run, `at` virtual seconds after its start."""

    judge: str
    text: str
    at: float


class Outcome(Struct, frozen=True):
    """The result of one run.

    Args:
        trace: hex hash of all messages, disk operations, applied entries and responses.
        broken: the violation, or None if the run is valid.
        steps: the fault schedule.
        done: fault → number of injections.
        counts: operation outcome (ok, refused, unknown, never-sent) → number of operations.
        seconds: duration in virtual seconds.
        took: duration in real seconds.
        way: the clients' protocol.
        undecided: checker → number of objects with an unknown verdict.
        situations: the rare situations that the run has reached.
    """

    seed: int
    profile: str
    trace: str
    broken: Failure | None
    steps: tuple[Step, ...]
    done: dict[str, int]
    counts: dict[str, int]
    seconds: float
    took: float
    way: str = "direct"
    undecided: dict[str, int] = {}
    situations: tuple[str, ...] = ()

    @property
    def doubt(self) -> str:
        """A sentence on the undecided objects, or "" if there are none."""
        each = ", ".join(f"{checker} {count}" for checker, count in self.undecided.items())
        return f"validity unknown: undecided objects: {each}" if each else ""
