"""The `raftcoord` command line: thin wrappers around the client and the server.

- `node`: `serve`.
- `locks`, `child_process`: `lock`, including `lock run`.
- `transactions`, `postgres`: `tx`.
- `views`: `status`, `election`, `ring`, `session` and `watch`.
- `members`: `cluster`.
- `snapshots`, `recovery`: `snapshot` and `recover`.
- `access`: `access`.
- `certs`, `authority`: `certs`.
- `common`: shared options, output and error handling.
"""

import click

from raftcoord import __version__
from raftcoord.cli.access import access
from raftcoord.cli.certs import certs
from raftcoord.cli.common import Commands
from raftcoord.cli.locks import lock
from raftcoord.cli.members import cluster
from raftcoord.cli.node import serve
from raftcoord.cli.recovery import recover
from raftcoord.cli.snapshots import snapshot
from raftcoord.cli.transactions import tx
from raftcoord.cli.views import election, ring, session, status, watch


@click.group(cls=Commands)
@click.version_option(__version__, prog_name="raftcoord")
def main() -> None:
    """A coordination server: locks, a consistent hash ring and two-phase commit.

    Exit status: 0 success; 1 conflict with the current state; 64 usage error; 69 no node responds;
    75 unknown outcome, or timeout while waiting for a lock.
    """


for command in (
    serve,
    status,
    cluster,
    lock,
    election,
    ring,
    tx,
    session,
    watch,
    snapshot,
    recover,
    certs,
    access,
):
    main.add_command(command)
