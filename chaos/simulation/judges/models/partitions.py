"""Reference model of rings with partitions.

- Each version shows the command that made it, and follows the rules in
  `chaos.checkers.resources.rings.dealing`: evenness and movement.
- With handoff, a key is settled only for the owner of its partition, and only after the former
  owner has acknowledged the loss or its session has ended. Each new owner gets a higher token.
- A partition's token is a valid guard from then until that acknowledgement or end, and never again.

The model follows keys instead of partitions, because a change of names moves keys between them.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import cache
from math import inf
from typing import NamedTuple

from chaos.checkers.resources.rings.dealing import (
    Dealing,
    Share,
    active_weight,
    as_partitions,
    broken_rules,
    number_of,
    position,
)
from chaos.simulation.judges.base import ONE_HOLDER, PARTITIONS, TOKENS
from chaos.simulation.judges.models.model import Entry, Model
from chaos.simulation.judges.models.sessions import SessionModel
from chaos.simulation.violation import Violation
from raftcoord.commands import AcknowledgeRing, JoinRing, PutRing, RingChanged
from raftcoord.commands.versions import PARTITION_GUARDS
from raftcoord.errors import VersionForgotten
from raftcoord.machine.machine import Machine
from raftcoord.machine.rings.segments import NO_OWNER

KEYS = tuple(f"key-{number}" for number in range(8))
"""Keys that the model follows in each ring, besides one in each partition that it has had."""


class Owner(NamedTuple):
    """A member id with one session."""

    member: str
    session: int | None

    def __str__(self) -> str:
        return f"{self.member} (session {self.session})"


@dataclass
class Key:
    """A key of a ring with handoff.

    Args:
        owner: the owner of its partition in the current version.
        server: the last owner for which it was settled, with `token`.
        is_served: whether `server` may still be serving it.
        lost: the version that has taken it from `server`; None while that is its owner.
        usable: token of `server` → the version that has taken it, or None.
        ended: the tokens that were usable, and no longer are.
    """

    owner: Owner | None = None
    server: Owner | None = None
    token: int = 0
    is_served: bool = False
    lost: int | None = None
    usable: dict[int, int | None] = field(default_factory=dict)
    ended: set[int] = field(default_factory=set)

    def assign(self, owner: Owner | None, version: int) -> None:
        """Record the owner in a new version."""
        self.owner = owner
        if owner == self.server:
            self.lost = None
        elif self.lost is None:
            self.lost = version
        if owner != self.server:
            self.usable = {token: lost or version for token, lost in self.usable.items()}

    def release(self, version: float) -> None:
        """End the tokens that `server` has lost up to a version."""
        released = {token for token, lost in self.usable.items() if (lost or inf) <= version}
        self.ended |= released
        self.usable = {token: lost for token, lost in self.usable.items() if token not in released}

    def settle(self, name: str, server: Owner, token: int) -> None:
        """Record that the machine lets a member serve the key. Raises Violation."""
        text = f"{name} is settled for {server}"
        if server != self.owner:
            raise Violation(ONE_HOLDER, f"{text}, but belongs to {self.owner or 'no member'}")
        if server != self.server and self.is_served:
            raise Violation(ONE_HOLDER, f"{text}, while {self.server} may still serve it")
        if token < self.token or (token == self.token and server != self.server):
            raise Violation(TOKENS, f"{text} with token {token}, after {self.token}")
        self.server = server
        self.token = token
        self.usable.setdefault(token, None)
        self.is_served = True
        self.lost = None


@dataclass
class Ring:
    """The last version of a ring, and its keys if it uses handoff.

    Args:
        stand_in: the session that represents the members from before a restore, until it ends.
    """

    dealing: Dealing
    keys: dict[str, Key] = field(default_factory=dict)
    stand_in: int | None = None


class PartitionModel(Model):
    """The rings that have partitions."""

    def __init__(self, sessions: SessionModel) -> None:
        self._sessions = sessions
        self._rings: dict[str, Ring] = {}
        self._unchecked: set[str] = set()
        """Rings whose keys may have been settled in the current log entry."""
        self._level = 1
        """The feature level before the current log entry."""

    def start_from(self, machine: Machine) -> None:
        for name, ring in machine.rings.table.items():
            self._read_version(machine, name, ring.version)
        # The former cluster's members may serve any key until their stand-in's session ends.
        for (name, _), known in machine.rings.handoff.incarnations.items():
            if name in self._rings:
                self._rings[name].stand_in = known.session

    def read(self, entry: Entry) -> None:
        for event in entry.events:
            if event.kind == "ring.changed":
                self._read_version(entry.machine, event.key, event.data)
            elif event.kind == "ring.deleted":
                self._rings.pop(event.key, None)
        if ended := self._sessions.just_ended:
            self._end_sessions(ended)
        if isinstance(reply := entry.reply, RingChanged) and reply.name in self._rings:
            if isinstance(entry.command, AcknowledgeRing):
                self._acknowledge(entry.command)
            elif not _shows(self._rings[reply.name].dealing, entry.command):
                text = f"version {reply.version} of ring {reply.name} lacks {entry.command}"
                raise Violation(PARTITIONS, text)
        if entry.last:
            self._level = entry.machine.level
        if entry.last and self._unchecked:
            for name in sorted(self._unchecked & self._rings.keys()):
                self._check_servers(entry.machine, name)
            self._unchecked.clear()

    def holds(self, name: str, partition: int | str | None, token: int) -> bool | None:
        """Return whether the guard on a partition holds, or None if that is unknown.

        It is unknown for a token that was issued and lost within one log entry.
        """
        ring = self._rings.get(name)
        if ring is None:
            return None
        partitions = ring.dealing.partitions
        if isinstance(partitions, int):
            followed = _key_in_each(partitions).get(partition) if type(partition) is int else None
        else:
            followed = partition if isinstance(partition, str) else None
        if followed is None:
            return False
        key = ring.keys.get(followed, Key())
        if token in key.usable and key.server is not None and key.server.session is not None:
            return not self._sessions.is_gone(key.server.session)
        return False if token in key.ended else None

    def _read_version(self, machine: Machine, name: str, version: int) -> None:
        """Check a new version. The machine may be further, after a batch or several expiries."""
        before = self._rings.pop(name, None)
        if (dealing := _dealing(machine, name, version)) is None:
            return
        for rule, text in broken_rules(dealing, before.dealing if before else None):
            raise Violation(PARTITIONS, f"{rule}: in version {version} of ring {name}, {text}")
        ring = self._rings[name] = Ring(dealing, stand_in=before.stand_in if before else None)
        if not machine.rings.table.rows[name].settings.handoff:
            return
        partitions = dealing.partitions
        names = _key_in_each(partitions).values() if isinstance(partitions, int) else partitions
        ring.keys = {key: Key() for key in (*KEYS, *names)} | (before.keys if before else {})
        for key, state in ring.keys.items():
            member = dealing.owner_of(key)
            owner = None if member is None else Owner(member, dealing.members[member].session)
            state.assign(owner, version)
            if self._level < PARTITION_GUARDS and owner != state.server:
                state.usable.clear()  # the machine does not keep them yet
        self._unchecked.add(name)

    def _end_sessions(self, ended: set[int]) -> None:
        for name, ring in self._rings.items():
            if ring.stand_in in ended:
                ring.stand_in = None
                self._unchecked.add(name)
            for key in ring.keys.values():
                if key.server is not None and key.server.session in ended:
                    key.is_served = False
                    key.release(inf)
                    self._unchecked.add(name)

    def _acknowledge(self, command: AcknowledgeRing) -> None:
        sender = Owner(command.member, command.session)
        for key in self._rings[command.ring].keys.values():
            if key.server == sender:
                key.release(command.version)
            if key.server == sender and key.lost is not None and key.lost <= command.version:
                key.is_served = False
        self._unchecked.add(command.ring)

    def _check_servers(self, machine: Machine, name: str) -> None:
        # A lookup would fill the node's cache of points, and so hide its bugs.
        handoff = machine.rings.handoff
        for key, state in self._rings[name].keys.items():
            segment = handoff.at(name, position(key))
            if segment.owner != NO_OWNER and segment.former == NO_OWNER:
                known = handoff.incarnations.rows[name, segment.owner]
                server = Owner(known.member, known.session)
                if self._rings[name].stand_in is not None:
                    text = f"{key} of ring {name} is settled for {server}"
                    raise Violation(ONE_HOLDER, f"{text} within a lease of the restore")
                state.settle(f"{key} of ring {name}", server, segment.since)


@cache
def _key_in_each(count: int) -> dict[int, str]:
    """Return a key for each of `count` numbered partitions."""
    found: dict[int, str] = {}
    number = 0
    while len(found) < count:
        key = f"key-{number}"
        found.setdefault(number_of(key, count), key)
        number += 1
    return found


def _dealing(machine: Machine, name: str, version: int) -> Dealing | None:
    """Return a version of a ring; None if it has no partitions, or its log entry deletes them."""
    if machine.rings.layouts.partitions(name) is None:
        return None
    try:
        ring = machine.rings.get(name, version)
    except VersionForgotten:
        return None
    if ring.partitions is None or ring.dealt is None:
        return None
    members = {
        each.id: Share(active_weight(each.weight, each.state), each.session, ring.dealt[each.id])
        for each in ring.members
    }
    return Dealing(version, ring.partitions, members)


def _shows(dealing: Dealing, command: object) -> bool:
    """Return whether a version has the partitions or the weight that a command has asked for."""
    if isinstance(command, PutRing):
        return dealing.partitions == as_partitions(
            0 if command.partitions is None else command.partitions
        )
    if isinstance(command, JoinRing):
        share = dealing.members.get(command.member)
        return share is not None and share.weight == active_weight(command.weight, command.state)
    return True
