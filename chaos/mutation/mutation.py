"""Definition of a mutation."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from chaos.mutation.patching import Change
from chaos.simulation.profiles import PROFILES, Profile, replace


@dataclass(frozen=True)
class Mutation:
    """A deliberate bug in raftcoord.

    Args:
        name: hyphenated identifier.
        area: affected area, e.g. elections, replication, reads or journal.
        breaks: one-sentence description of the bug.
        changes: the patch.
        within: number of seeds within which it must be caught.
        base: name of the profile to run in.
        focus: overrides of that profile which make the bug's trigger frequent.
    """

    name: str
    area: str
    breaks: str
    changes: tuple[Change, ...]
    within: int = 5
    base: str = "three"
    focus: Mapping[str, Any] = field(default_factory=dict)

    @property
    def profile(self) -> Profile:
        """The base profile with `focus` applied."""
        return replace(PROFILES[self.base], **self.focus)
