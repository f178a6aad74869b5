"""Which peers count as members of the same cluster."""

from dataclasses import replace

import pytest

from raftcoord.consensus.rules.identity import NO_FIRST_COMMAND, is_same_cluster
from raftcoord.consensus.transport.handshake import Hello, Identity

EMPTY = Identity("blue", "n1", 0, boot=2)
FOUNDED = replace(EMPTY, founding=500, origin=500)
UPGRADED = replace(EMPTY, founding=500)
RESTORED = replace(EMPTY, founding=500, origin=7)
OLDEST = replace(EMPTY, founding=NO_FIRST_COMMAND)

PEERS = {
    "empty node": (FOUNDED, EMPTY, True),
    "member that lacks the origin": (FOUNDED, UPGRADED, True),
    "member that lacks a random origin": (replace(OLDEST, origin=9), OLDEST, True),
    "another founding": (UPGRADED, replace(UPGRADED, founding=501), False),
    "cluster without a first command": (FOUNDED, OLDEST, False),
    "two such clusters": (replace(OLDEST, origin=9), replace(OLDEST, origin=8), False),
    "another backup": (replace(EMPTY, origin=7), replace(EMPTY, origin=8), False),
    "another restore of one backup": (RESTORED, replace(RESTORED, founding=501), False),
}


@pytest.mark.parametrize(("me", "peer", "belongs"), PEERS.values(), ids=PEERS)
def test_peer_belongs_only_to_its_own_cluster(me, peer, belongs):
    assert is_same_cluster(me, peer) == belongs


@pytest.mark.parametrize(("boot", "sent"), [(0, 0), (3, 3), (1 << 30, (1 << 20) - 1)])
def test_founding_number_and_boot_share_a_field(boot, sent):
    me = replace(FOUNDED, founding=(1 << 44) - 1, boot=boot)
    hello = Hello.unpack(Hello.of(me, "n2", bytes(16)).pack())
    assert (hello.founding, hello.boot) == (me.founding, sent)
