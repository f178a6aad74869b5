"""All mutations. Each TOML file here holds those that patch one package of raftcoord.

    [commit-by-one-copy]
    bug = "An entry is committed as soon as one voter has it."
    profile = { focus = "partitions" }
    patch = '''
    @@ consensus.rules.replication:committed_index
    -    index = ranked[len(voters) // 2]
    +    index = ranked[0]
    '''

- `patch`: hunks as in a unified diff, each headed by the function that it changes. Their old lines
  must occur once in that function; a test fails when an edit outdates them.
- `profile`: `base` is a profile of the simulation (`three` by default), and `focus` a short run
  with selected faults from `chaos.mutation.focus`. Other keys override fields of `Profile`.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Struct

from chaos.mutation.focus import FOCUS
from chaos.simulation.profiles import PROFILES, Profile, replace

_FOLDER = Path(__file__).parent


class Mutation(Struct, frozen=True):
    """A deliberate bug in raftcoord.

    Args:
        name: hyphenated identifier; the name of its TOML table.
        package: the package that it patches; the name of its file.
        bug: one-sentence description.
        patch: hunks as described in `chaos.mutation.patching`.
        profile: a simulation in which the bug's trigger is frequent.
    """

    name: str
    package: str
    bug: str
    patch: str
    profile: Profile


def _profile(base: str = "three", focus: str | None = None, **fields: Any) -> Profile:
    """Return the profile that a mutation's `profile` table describes.

    Args:
        base: name of a profile of the simulation.
        focus: name of a set of overrides in `FOCUS`.
        fields: further overrides.
    """
    profile = replace(PROFILES[base], **{**(FOCUS[focus] if focus else {}), **fields})
    return msgspec.convert(msgspec.structs.asdict(profile), Profile)  # lists become tuples


def _read(file: Path) -> Iterator[Mutation]:
    for name, table in msgspec.toml.decode(file.read_bytes()).items():
        yield Mutation(name, file.stem, profile=_profile(**table.pop("profile", {})), **table)


_ALL = [mutation for file in sorted(_FOLDER.glob("*.toml")) for mutation in _read(file)]

MUTATIONS = {mutation.name: mutation for mutation in _ALL}
assert len(MUTATIONS) == len(_ALL), "two mutations have one name"
