"""Cluster membership, as pure values and functions.

A configuration entry lists all members and takes effect on each node when it is appended. The
current configuration is the last one in the log, or else the snapshot's. The leader makes one
change at a time, and only after it has committed an entry of its own term.

Source: Ongaro's dissertation, §4.1 (single-server changes), §4.2.1 (learners), §4.2.2 (a leader
that removes itself); Ongaro, "bug in single-server membership changes" (raft-dev, 2015).
"""

import bisect

import msgspec

from raftcoord.shared.network import split_address


class Member(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """One node of the cluster. Defaults are not encoded, so that older builds can read it.

    Attributes:
        peer: address for members, as "host:port".
        http: address for clients, as "host:port".
        incarnation: identifies the node's data folder; 0 if `--init` created it. Votes and
            acknowledgements from another incarnation do not count.
        voter: whether it counts towards quorums. A learner only replicates the log.
        promote: whether this learner is promoted automatically once it has caught up.
    """

    peer: str
    http: str
    incarnation: int = 0
    voter: bool = True
    promote: bool = False


class Configuration(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The members, sorted by id.

    Attributes:
        origin: unique number of the cluster, or 0; see `rules.identity`.
    """

    members: dict[str, Member]
    origin: int = 0

    @property
    def voters(self) -> frozenset[str]:
        """Ids of the voting members."""
        return frozenset(name for name, member in self.members.items() if member.voter)

    def with_member(self, name: str, member: Member) -> "Configuration":
        """Return a copy with `name` added or replaced."""
        members = {**self.members, name: member}
        return msgspec.structs.replace(self, members=dict(sorted(members.items())))

    def without(self, name: str) -> "Configuration":
        """Return a copy without `name`."""
        members = {key: value for key, value in self.members.items() if key != name}
        return msgspec.structs.replace(self, members=members)

    def promoted(self, name: str) -> "Configuration":
        """Return a copy in which the learner `name` is a voter."""
        learner = self.members[name]
        return self.with_member(name, msgspec.structs.replace(learner, voter=True, promote=False))


def member_problem(name: str, member: Member, before: Member | None = None) -> str | None:
    """Return why a new or changed member is invalid, or None if it is valid.

    This must be checked early: the entry reaches every disk before a node dials the member.
    Addresses that it had `before` are not checked, because the peer port of a `serve --dev` node is
    0.
    """
    if not 1 <= len(name.encode()) <= 64:
        return f"the name {name!r} must have 1 to 64 bytes"
    known = () if before is None else (before.peer, before.http)
    for address in (member.peer, member.http):
        if address in known:
            continue
        host, port = split_address(address)
        if not host or not port:
            return f"{address!r} is not host:port"
    if not 0 <= member.incarnation <= 1 << 48:
        return f"the incarnation {member.incarnation} has more than 48 bits"
    return None


EMPTY = Configuration({})
"""Configuration of a joining node before it receives entries. It neither votes nor campaigns."""

_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Configuration)


def encode_configuration(configuration: Configuration) -> bytes:
    """Encode the payload of a configuration entry."""
    return _encoder.encode(configuration)


def decode_configuration(payload: bytes) -> Configuration:
    """Decode the payload of a configuration entry. Raises msgspec.DecodeError."""
    return _decoder.decode(payload)


def is_single_change(old: Configuration, new: Configuration) -> bool:
    """Return whether every majority of `old` overlaps every one of `new` (dissertation §4.1)."""
    return len(old.voters ^ new.voters) <= 1 and bool(new.voters)


class _Known(msgspec.Struct, frozen=True):
    index: int
    configuration: Configuration


class ConfigurationHistory:
    """The snapshot's configuration, followed by those in the log."""

    def __init__(self) -> None:
        self._known: list[_Known] = [_Known(0, EMPTY)]

    @property
    def current(self) -> Configuration:
        """The configuration in effect: the last in the log, committed or not."""
        return self._known[-1].configuration

    @property
    def index(self) -> int:
        """Log index of the current configuration."""
        return self._known[-1].index

    def append(self, index: int, configuration: Configuration) -> None:
        """Record a configuration that was appended at `index`."""
        self._known.append(_Known(index, configuration))

    def cut(self, index: int) -> None:
        """Remove the configurations from `index` on."""
        while len(self._known) > 1 and self._known[-1].index >= index:
            self._known.pop()

    def at(self, index: int) -> Configuration:
        """Return the configuration in effect at `index`."""
        position = bisect.bisect_right(self._known, index, key=lambda known: known.index)
        return self._known[max(position - 1, 0)].configuration

    def had(self, name: str, incarnation: int) -> bool:
        """Return whether any retained configuration includes this incarnation."""
        return any(
            member.incarnation == incarnation
            for known in self._known
            if (member := known.configuration.members.get(name)) is not None
        )

    def forget(self, index: int) -> None:
        """Discard the configurations that were superseded at or before `index`."""
        while len(self._known) > 1 and self._known[1].index <= index:
            del self._known[0]

    def reset(self, index: int, configuration: Configuration) -> None:
        """Start from the configuration of a snapshot at `index`, keeping later ones."""
        behind = [known for known in self._known if known.index > index]
        self._known = [_Known(index, configuration), *behind]
