"""Comparison of the member addresses in the configuration file with those recorded in the log.

Members find each other, and clients find the leader, by the addresses in the log. A node that
starts with a new address announces it until the log has it (`Raft.on_moved`).
"""

import ipaddress
import logging
from collections.abc import Iterator, Mapping

from raftcoord.consensus import messages as msg
from raftcoord.consensus.raft.core import LEADER
from raftcoord.consensus.raft.raft import Raft
from raftcoord.consensus.settings import MemberAddress
from raftcoord.consensus.transport.peers import PeerAddress

_log = logging.getLogger("raftcoord.node")

ANNOUNCE_INTERVAL = 1.0
"""Seconds between two announcements of the same address."""
REPORT_AFTER = 5.0
"""Seconds after which a difference is reported: a new address is usually recorded within one."""


class AddressMonitor:
    """Monitor that announces this node's new address and logs mismatched addresses.

    Args:
        me: this node's id.
        configured: addresses by id, as in `cluster.members` of this node's configuration.
    """

    def __init__(self, me: str, configured: Mapping[str, MemberAddress]) -> None:
        self._me = me
        self._configured = configured
        self._at_start: dict[str, MemberAddress] | None = None
        self._announce_at = 0.0
        self._dialed: set[str] = set()  # by `_dial_new_members`
        self._since: dict[str, float] = {}
        self._warned: dict[str, MemberAddress] = {}

    def differing(self, raft: Raft) -> dict[str, MemberAddress]:
        """Return the configured addresses that differ from the recorded ones, by id.

        Leaves out other members that moved after this node was ready: its configuration file may
        have been corrected since it was read.
        """
        recorded = _recorded(raft)
        known = recorded if self._at_start is None else self._at_start
        return {
            name: address
            for name, address in self._configured.items()
            if name in recorded
            and address != recorded[name]
            and (name == self._me or known.get(name) == recorded[name])
        }

    def lasting(self, raft: Raft) -> dict[str, MemberAddress]:
        """Return the differences that are old enough to be reported."""
        now = raft.core.now()
        return {
            name: address
            for name, address in self.differing(raft).items()
            if now - self._since.get(name, now) >= REPORT_AFTER
        }

    def check(self, raft: Raft) -> None:
        """Announce this node's address if the log has another one, and log lasting differences.

        Call it a few times a second.
        """
        if self._at_start is None and raft.proposals.is_ready():
            self._at_start = _recorded(raft)
        differing, now = self.differing(raft), raft.core.now()
        if self._me in differing and now >= self._announce_at and self._is_reachable():
            self._announce_at = now + ANNOUNCE_INTERVAL
            _announce(raft, differing[self._me])
        self._dial_new_members(raft, has_moved=self._me in differing)
        self._since = {name: self._since.get(name, now) for name in differing}
        for name, address in self.lasting(raft).items():
            if self._warned.get(name) != address:
                self._warned[name] = address
                for text in differences(self._me, name, address, _recorded(raft)[name]):
                    _log.warning("%s", text)

    def _dial_new_members(self, raft: Raft, *, has_moved: bool) -> None:
        """Dial the configured members that the log lacks, while a moved node has no leader.

        A leader that joined while this node was away may know only its old address.
        """
        core = raft.core
        unknown = self._configured.keys() - core.history.current.members.keys()
        is_searching = has_moved and raft.elections.leaderless() >= ANNOUNCE_INTERVAL
        for name in sorted(unknown):
            if is_searching:
                core.net.add_peer(name, PeerAddress.read(self._configured[name].peer))
            elif name in self._dialed:
                core.net.drop_peer(name)  # an open connection to the leader stays
        self._dialed = unknown if is_searching else set()

    def _is_reachable(self) -> bool:
        """Return False if this node has a loopback address although other members have real ones.

        Other machines would reach themselves at that address.
        """
        return not _is_local(self._configured[self._me]) or all(
            _is_local(address) for address in self._configured.values()
        )


def differences(
    me: str, name: str, configured: MemberAddress, recorded: MemberAddress
) -> Iterator[str]:
    """Yield a sentence for each address of `name` that differs in the configuration of `me`."""
    pairs = {
        "peer": (configured.peer, recorded.peer),
        "HTTP": (configured.http, recorded.http),
    }
    for kind, (mine, cluster) in pairs.items():
        if mine != cluster:
            yield (
                f"the configuration of {me} gives {name} the {kind} address {mine};"
                f" the cluster has recorded {cluster}"
            )


def _announce(raft: Raft, address: MemberAddress) -> None:
    if raft.core.role == LEADER:
        raft.record_addresses(raft.core.me, address.peer, address.http)
    elif raft.core.leader is not None:
        raft.core.send(
            raft.core.leader, msg.Moved(term=raft.core.term, peer=address.peer, http=address.http)
        )
        raft.core.host.wake()


def _recorded(raft: Raft) -> dict[str, MemberAddress]:
    """Return the addresses in the log; omit this node if its incarnation is not a member."""
    return {
        name: MemberAddress(member.peer, member.http)
        for name, member in raft.core.history.current.members.items()
        if name != raft.core.me or member.incarnation == raft.core.log.incarnation
    }


def _is_local(address: MemberAddress) -> bool:
    host = PeerAddress.read(address.peer).host
    try:
        ip = ipaddress.ip_address(host)
    except ValueError:
        return host == "localhost"
    return ip.is_loopback or ip.is_unspecified
