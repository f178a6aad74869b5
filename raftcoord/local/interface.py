"""The commands of the local cluster and their flags.

`raftcoord local` builds click commands from `COMMANDS`. `python3 -m cluster` builds an argparse
parser from it, because it prints help before click is installed.
"""

from __future__ import annotations

import contextlib
import math
import os
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from raftcoord.local.chaos.schedule import KINDS
from raftcoord.local.data.layout import LAST_PORT, MAX_PORT, MOST_NODES, ClusterLayout, Launcher
from raftcoord.local.errors import ClusterError

LEADER = "leader"
MOST_COPIES = 100
MAX_FIRST_TOKEN = 1 << 52
"""The highest `cluster.first_token` that a node accepts."""


@dataclass(frozen=True)
class Parameter:
    """An option or a positional argument.

    Attributes:
        name: an option's long flag, or an argument's name.
        help: a phrase without capital and full stop; None hides the option.
        parse: converts the text, or raises ValueError with a message; None for a switch.
        metavar: the name of an option's value in the help.
        short: an option's short flag.
        required: whether an argument must be given.
        variadic: whether an argument takes all remaining words.
    """

    name: str
    help: str | None
    parse: Callable[[str], Any] | None = None
    metavar: str | None = None
    short: str | None = None
    default: int | None = None
    required: bool = False
    variadic: bool = False

    @property
    def flags(self) -> list[str]:
        """The flags of an option; empty for an argument."""
        return [flag for flag in (self.short, self.name) if flag and flag.startswith("-")]


@dataclass(frozen=True)
class Command:
    """A subcommand.

    Attributes:
        summary: a phrase without capital and full stop.
        action: called with the cluster's layout and, by keyword, all parameters but --data.
            Returns the exit status.
        details: sentences that follow the summary in the command's own help.
    """

    summary: str
    action: Callable[..., int]
    parameters: tuple[Parameter, ...] = ()
    details: str = ""

    def run(self, launcher: Launcher, data: Path | None = None, **values: Any) -> int:
        """Run the command with its parsed parameters. Return the exit status.

        Raises:
            ClusterError: the command failed.
        """
        places = ClusterLayout((data or launcher.default_folder).absolute(), launcher)
        if DATA in self.parameters and places.folder.exists() and not places.folder.is_dir():
            raise ClusterError(
                f"{places.shown()} is not a folder; give the cluster's folder with --data"
            )
        return self.action(places, **values)


def _folder(text: str) -> Path:
    if not text:
        raise ValueError("an empty name is not a folder")
    return Path(text)


def _backup(text: str) -> Path:
    """Return the real path of a file: a detached supervisor has other descriptors."""
    if text == "-" or (os.path.exists(text) and not os.path.isfile(text)):
        raise ValueError(f"{text} is not a regular file; save the backup to one first")
    return Path(os.path.realpath(text))


def _node(text: str) -> int:
    number = text.removeprefix("n")
    if not number.isdecimal() or not 1 <= int(number) <= MOST_NODES:
        raise ValueError(f"{text!r} is not a node; nodes are 1 to {MOST_NODES}")
    return int(number)


def _node_or_leader(text: str) -> int | str:
    try:
        return text if text == LEADER else _node(text)
    except ValueError as error:
        raise ValueError(f"{error}, or {LEADER}") from None


def _port_with_default_peers(text: str) -> int:
    if not text.isdecimal() or not 1 <= int(text) <= LAST_PORT:
        raise ValueError(
            f"{text!r} is not a port from 1 to {LAST_PORT} (peer ports are 10,000 higher)"
        )
    return int(text)


def _integer(text: str) -> int:
    try:
        return int(text)
    except ValueError:
        raise ValueError(f"invalid int value: {text!r}") from None


def _up_to(highest: int, what: str) -> Callable[[str], int]:
    """Return a parser of the integers from 1 to `highest`. Its error calls one of them `what`."""

    def parse(text: str) -> int:
        with contextlib.suppress(ValueError):
            if 1 <= int(text) <= highest:
                return int(text)
        raise ValueError(f"{text!r} is not {what} from 1 to {highest}")

    return parse


_count = _up_to(MOST_NODES, "a number of nodes")
_port = _up_to(MAX_PORT, "a port")
_copies = _up_to(MOST_COPIES, "a number of copies")
_first_token = _up_to(MAX_FIRST_TOKEN, "a token")


def _seconds(text: str) -> float:
    with contextlib.suppress(ValueError):
        if 1 <= float(text) < math.inf:
            return float(text)
    raise ValueError(f"{text!r} is not a number of seconds, 1 or more")


def _faults(text: str) -> list[str]:
    kinds = [word.strip() for word in text.split(",")]
    for kind in kinds:
        if kind not in KINDS:
            raise ValueError(f"{kind!r} is not a fault; faults are {', '.join(KINDS)}")
    return list(dict.fromkeys(kinds))


# Actions import their modules lazily, so that `status` does not pay for those of `up`.


def _up(
    places: ClusterLayout, *, detach: bool, no_restart: bool, restore: Path | None, **others: Any
) -> int:
    from raftcoord.local.commands import up

    options = up.UpOptions(places, restart=not no_restart, backup=restore, **others)
    return up.detach(options) if detach else up.up(options)


def _status(places: ClusterLayout, *, json: bool) -> int:
    from raftcoord.local.commands.manage import status

    return status(places, as_json=json)


def _logs(places: ClusterLayout, *, node: int | None, lines: int, follow: bool) -> int:
    from raftcoord.local.commands.manage import logs, nodes_of

    return logs(places, nodes_of(places, node), lines=lines, follow=follow)


def _on_node(name: str) -> Callable[..., int]:
    def action(places: ClusterLayout, *, node: int | str) -> int:
        from raftcoord.local.supervision.control import call_supervisor, find_leader

        number = find_leader(places) if node == LEADER else node
        call_supervisor(places, {"do": name, "node": number})
        return 0

    return action


def _down(places: ClusterLayout) -> int:
    from raftcoord.local.commands.manage import down

    return down(places)


def _wipe(places: ClusterLayout, *, node: int | None, yes: bool) -> int:
    from raftcoord.local.commands.manage import wipe

    return wipe(places, node, yes=yes)


def _recover(places: ClusterLayout, *, node: int, yes: bool) -> int:
    from raftcoord.local.commands.recover import recover

    return recover(places, node, yes=yes)


def _demo(_: ClusterLayout) -> int:
    from raftcoord.local.commands.demo import demo

    return demo()


def _chaos(_: ClusterLayout, **options: Any) -> int:
    from raftcoord.local.chaos.run import ChaosOptions, chaos

    return chaos(ChaosOptions(**options))


DATA = Parameter("--data", "the cluster's folder (default: .cluster)", _folder, "DIR")
YES = Parameter("--yes", "skip the confirmation")
NODE = Parameter("node", "the node's number (2 or n2)", _node, required=True)
NODE_OR_LEADER = replace(NODE, help=f"{NODE.help}, or `{LEADER}`", parse=_node_or_leader)
CALLBACKS = Parameter("--callbacks", "allow saga participants on this machine's ports")
ONLY_NODE = Parameter("node", "only this node (2 or n2)", _node)

NODE_COMMANDS = {
    "kill": "kill a node with SIGKILL; the supervisor starts it again",
    "stop": "stop a node cleanly and leave it down",
    "start": "start a node that is down",
    "pause": "freeze a node (SIGSTOP)",
    "resume": "let a paused node go on (SIGCONT)",
    "rejoin": "replace a node's lost or damaged data with a copy from the leader",
}
"""Summaries of the commands that the supervisor executes on one node."""

COMMANDS = {
    "up": Command(
        "start the nodes and follow them; Ctrl-C stops them",
        _up,
        (
            DATA,
            Parameter("--detach", "run in the background once ready"),
            Parameter("--no-restart", "do not restart nodes that die"),
            Parameter("--port", "the first node's port (default: 8080)", _port, "PORT"),
            Parameter(
                "--peers-port", "its port for other nodes (default: --port + 10000)", _port, "PORT"
            ),
            Parameter("--nodes", "how many nodes (default: 3)", _count, "COUNT"),
            Parameter(
                "--restore", "begin with a backup (raftcoord snapshot save)", _backup, "FILE"
            ),
            Parameter("--secure", "encrypt everything, with certificates made here"),
            CALLBACKS,
            Parameter("--report", None, _integer),
        ),
        "The nodes listen on consecutive ports of 127.0.0.1. The cluster's folder keeps their"
        " data, their number, the ports, --secure and --callbacks for the next start. A file"
        " settings.toml in that folder is added to the configuration of every node. --secure needs"
        " the package cryptography.",
    ),
    "status": Command(
        "show each node's process, role and lag",
        _status,
        (DATA, Parameter("--json", "print JSON")),
        "Exit status 1 unless all nodes are ready and one leads.",
    ),
    "logs": Command(
        "print the nodes' logs",
        _logs,
        (
            DATA,
            ONLY_NODE,
            Parameter("--follow", "keep printing new lines", short="-f"),
            Parameter(
                "--lines", "lines of each (default: 20)", _integer, "LINES", short="-n", default=20
            ),
        ),
    ),
    **{
        name: Command(
            text, _on_node(name), (DATA, NODE_OR_LEADER if name in ("kill", "pause") else NODE)
        )
        for name, text in NODE_COMMANDS.items()
    },
    "down": Command("stop the cluster cleanly", _down, (DATA,), "Its data is kept."),
    "wipe": Command(
        "remove the data of a stopped cluster, or of one stopped node",
        _wipe,
        (DATA, ONLY_NODE, YES),
    ),
    "recover": Command(
        "start a new cluster from one node after losing the majority",
        _recover,
        (DATA, replace(NODE, help="the node that still has its data (2 or n2)"), YES),
        "Run `down` before and `up` after it. Writes that only the other nodes have are lost.",
    ),
    "demo": Command(
        "show that the state survives a killed leader, in under 30 seconds",
        _demo,
        details="The demo starts its own nodes, on free ports and in a temporary folder.",
    ),
    "chaos": Command(
        "run copies of your program under faults, then check their work",
        _chaos,
        (
            Parameter("--check", "a shell command that fails if the work is wrong", str, "COMMAND"),
            Parameter(
                "--check-timeout",
                "fail a check that takes longer (default: 60)",
                _seconds,
                "SECONDS",
                default=60,
            ),
            Parameter("--copies", "how many copies (default: 3)", _copies, "COUNT", default=3),
            Parameter("--seconds", "how long (default: 60)", _seconds, "SECONDS", default=60),
            Parameter("--seed", "repeat the schedule of an earlier run", _integer, "NUMBER"),
            Parameter(
                "--faults", f"some of {', '.join(KINDS)} (default: all)", _faults, "KIND,..."
            ),
            Parameter(
                "--port",
                "the first node's port (default: a free one)",
                _port_with_default_peers,
                "PORT",
            ),
            Parameter(
                "--first-token",
                "the lowest fencing token and ring version (default: the clock in microseconds,"
                " which exceeds those of earlier runs and needs a 64-bit column)",
                _first_token,
                "NUMBER",
            ),
            CALLBACKS,
            Parameter(
                "program",
                "your program and its arguments, after --",
                str,
                required=True,
                variadic=True,
            ),
        ),
        "The copies and the check find three temporary nodes in RAFTCOORD_NODES, and with"
        " --callbacks the key that signs callbacks in CALLBACK_SECRET. Each copy finds its number,"
        " from 1, in RAFTCOORD_COPY. A copy that exits is restarted. The first lose-majority"
        " outlasts a default client's retries, and adds about 15 s to the run. The check runs after"
        " the copies have stopped. Exit status: 0 the check passed; 1 it failed; 2 nothing was"
        " tested, also if the program took locks and freeze-holder overtook no holder at work; 130"
        " interrupted.",
    ),
}
