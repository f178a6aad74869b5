"""`cluster can-stop` against real nodes. test_upgrade.py uses it with the latest release."""

import json
import signal
from contextlib import closing
from pathlib import Path

from tests.cluster.harness import wait_for
from tests.cluster.own_nodes import NAMES, OwnNodes
from tests.platforms import require_linux


def expect(nodes: OwnNodes, *members: str, safe: bool) -> str:
    """Check the verdict for these members, given one node's address. Return the obstacles."""
    wait = "2m" if safe else "0"
    done = nodes.command("cluster", "can-stop", *members, "--wait", wait, "--json", at=["n1"])
    assert done.exit_code == (0 if safe else 1), done.output
    return " ".join(json.loads(done.stdout)["obstacles"])


def test_only_the_members_decide(tmp_path: Path) -> None:
    with closing(OwnNodes(tmp_path)) as nodes:
        nodes.more = '[health]\nmax_backup_age = "1d"\n'
        nodes.configure()
        nodes.start(*NAMES, flags=("--init",))
        nodes.ready(*NAMES)
        wait_for(lambda: "no backup" in str(nodes.shown()["problems"]), "a problem")
        expect(nodes, safe=True)
        nodes.running["n3"].signal(signal.SIGSTOP)  # its connections stay open
        assert "n3 does not answer" in expect(nodes, "n2", safe=False)
        expect(nodes, "n3", safe=True)
        nodes.stop("n2")
        expect(nodes, "n1", safe=False)


def test_a_leader_that_alone_connects_the_followers_cannot_stop(tmp_path: Path) -> None:
    require_linux("the address 127.0.0.2")
    with closing(OwnNodes(tmp_path)) as nodes:
        # The followers' addresses lead nowhere, so only their own calls to n1 succeed.
        nodes.hosts |= {"n2": "127.0.0.2", "n3": "127.0.0.2"}
        nodes.configure()
        nodes.start(*NAMES, flags=("--init",))
        nodes.ready("n1")

        def obstacles() -> str:
            return nodes.command("cluster", "can-stop", "n1").output

        wait_for(lambda: "! n2 and n3 are not connected" in obstacles(), "the missing connection")
        assert obstacles().startswith("No: ")
