"""Program that runs a command of the local cluster, and lets its supervisor fork the nodes.

It uses the fork servers of the test's process, which outlive it.
"""

from __future__ import annotations

import json
import runpy
import sys
from typing import Any

from cluster.environment import ROOT
from raftcoord.local.child import LoggedProcess
from raftcoord.local.supervision import supervisor
from tests.cluster.forking.client import ForkedChild, fork_server


def forking_prefix() -> list[str]:
    """Return the words to put between `python -m` and a command such as `cluster up`."""
    return [__name__, json.dumps({name: fork_server(name, ROOT) for name in ("n1", "n2", "n3")})]


def main() -> None:
    servers = json.loads(sys.argv[1])
    del sys.argv[:2]

    def new_process(name: str, *arguments: Any, **options: Any) -> LoggedProcess:
        return ForkedChild(name, *arguments, **options, server=servers.get(name))

    supervisor.LoggedProcess = new_process
    runpy.run_module(sys.argv[0], run_name="__main__")


if __name__ == "__main__":
    main()
