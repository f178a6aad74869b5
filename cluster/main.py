"""`python3 -m cluster`: a cluster of raftcoord nodes on this machine."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Callable
from pathlib import Path

from cluster.data.layout import DEFAULT_FOLDER, LAST_PORT, MOST_NODES, ClusterLayout
from cluster.errors import ClusterError

NODE_COMMANDS = {
    "kill": "kill a node with SIGKILL; the supervisor starts it again",
    "stop": "stop a node cleanly and leave it down",
    "start": "start a node that is down",
    "pause": "freeze a node (SIGSTOP)",
    "resume": "let a paused node go on (SIGCONT)",
    "rejoin": "bring a node back whose data is gone or damaged: empty, as a learner, then a voter",
}


def main(argv: list[str]) -> int:
    """Run a command. Return 0 on success, 1 on an error, 130 if interrupted."""
    options = _parse(argv)
    try:
        _check_folder(getattr(options, "places", None))
        status: int = options.run(options)
        sys.stdout.flush()
    except ClusterError as problem:
        print(f"cluster: {problem}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    except BrokenPipeError:
        # The reader closed the pipe, as `head` does.
        sys.stdout = None
        return 0
    except OSError as error:
        # The system's message is clear enough for a full disk or a missing permission.
        print(f"cluster: {error}", file=sys.stderr)
        return 1
    return status


def package_group(argv: list[str]) -> str:
    """Return the group of pins that the command needs. Exit after help or a usage error.

    This runs before the installation, so the parser may use only the standard library.
    """
    return "certs" if getattr(_parse(argv), "secure", False) else "runtime"


def _parse(argv: list[str]) -> argparse.Namespace:
    parser = _parser()
    if not argv:
        parser.exit(2, parser.format_help())
    return parser.parse_args(argv)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python3 -m cluster", description=__doc__)
    commands = parser.add_subparsers(metavar="COMMAND", required=True)

    def command(
        name: str, run: Callable[[argparse.Namespace], int], text: str
    ) -> argparse.ArgumentParser:
        made = commands.add_parser(name, help=text, description=text)
        made.set_defaults(run=run)
        return made

    def on_folder(
        name: str, run: Callable[[argparse.Namespace], int], text: str
    ) -> argparse.ArgumentParser:
        made = command(name, run, text)
        made.add_argument(
            "--data",
            type=_places,
            default=ClusterLayout(DEFAULT_FOLDER),
            dest="places",
            metavar="DIR",
            help="the cluster's folder (default: .cluster)",
        )
        return made

    up = on_folder("up", _up, "start the nodes and follow them; Ctrl-C stops them")
    up.add_argument("--detach", action="store_true", help="run in the background once ready")
    up.add_argument("--no-restart", action="store_true", help="do not restart nodes that die")
    up.add_argument("--port", type=_port, help="the first node's port (default: 8080)")
    up.add_argument("--nodes", type=_count, help="how many nodes (default: 3)")
    up.add_argument(
        "--restore", type=Path, metavar="FILE", help="begin with a backup (raftcoord snapshot save)"
    )
    up.add_argument(
        "--secure", action="store_true", help="encrypt everything, with certificates made here"
    )
    up.add_argument(
        "--callbacks", action="store_true", help="allow saga participants on this machine's ports"
    )
    up.add_argument("--report", type=int, help=argparse.SUPPRESS)

    status = on_folder("status", _status, "show each node's process, role and lag")
    status.add_argument("--json", action="store_true", help="print JSON")

    logs = on_folder("logs", _logs, "the nodes' logs")
    logs.add_argument("node", type=_node, nargs="?", help="only this node's (2 or n2)")
    logs.add_argument("-f", "--follow", action="store_true", help="keep printing new lines")
    logs.add_argument("-n", "--lines", type=int, default=20, help="lines of each (default: 20)")

    for name, text in NODE_COMMANDS.items():
        node_command = on_folder(name, _order(name), text)
        node_command.add_argument("node", type=_node, help="its number (2 or n2)")

    on_folder("down", _down, "stop the cluster cleanly")

    wipe = on_folder("wipe", _wipe, "remove the data of a stopped cluster, or of one stopped node")
    wipe.add_argument("node", type=_node, nargs="?", help="only this node's data")
    wipe.add_argument("--yes", action="store_true", help="skip the confirmation")

    recover = on_folder(
        "recover", _recover, "start a new cluster from one node after losing the majority"
    )
    recover.add_argument("node", type=_node, help="the node that still has its data (2 or n2)")
    recover.add_argument("--yes", action="store_true", help="skip the confirmation")

    command("demo", _demo, "show that the state survives a killed leader, in under 30 seconds")
    return parser


def _check_folder(places: ClusterLayout | None) -> None:
    if places is not None and places.folder.exists() and not places.folder.is_dir():
        raise ClusterError(
            f"{places.shown()} is not a folder; give the cluster's folder with --data"
        )


def _places(text: str) -> ClusterLayout:
    if not text:
        raise argparse.ArgumentTypeError("an empty name is not a folder")
    return ClusterLayout(Path(text).absolute())


def _node(text: str) -> int:
    number = text.removeprefix("n")
    if not number.isdecimal() or not 1 <= int(number) <= MOST_NODES:
        raise argparse.ArgumentTypeError(f"{text!r} is not a node; nodes are 1 to {MOST_NODES}")
    return int(number)


def _port(text: str) -> int:
    if not text.isdecimal() or not 1 <= int(text) <= LAST_PORT:
        raise argparse.ArgumentTypeError(
            f"{text!r} is not a port from 1 to {LAST_PORT} (peer ports are 10,000 higher)"
        )
    return int(text)


def _count(text: str) -> int:
    if not text.isdecimal() or not 1 <= int(text) <= MOST_NODES:
        raise argparse.ArgumentTypeError(
            f"{text!r} is not a number of nodes from 1 to {MOST_NODES}"
        )
    return int(text)


# Commands import their modules lazily, so that `status` does not pay for those of `up`.


def _up(options: argparse.Namespace) -> int:
    from cluster.commands.up import UpOptions, detach, up

    wanted = UpOptions(
        options.places,
        options.nodes,
        options.port,
        not options.no_restart,
        options.restore,
        options.secure,
        options.callbacks,
        options.report,
    )
    return detach(wanted) if options.detach else up(wanted)


def _status(options: argparse.Namespace) -> int:
    from cluster.commands.manage import status

    return status(options.places, as_json=options.json)


def _logs(options: argparse.Namespace) -> int:
    from cluster.commands.manage import logs, nodes_of

    nodes = nodes_of(options.places, options.node)
    return logs(options.places, nodes, lines=options.lines, follow=options.follow)


def _order(name: str) -> Callable[[argparse.Namespace], int]:
    def run(options: argparse.Namespace) -> int:
        from cluster.supervision.control import call_supervisor

        call_supervisor(options.places, {"do": name, "node": options.node})
        return 0

    return run


def _down(options: argparse.Namespace) -> int:
    from cluster.commands.manage import down

    return down(options.places)


def _wipe(options: argparse.Namespace) -> int:
    from cluster.commands.manage import wipe

    return wipe(options.places, options.node, yes=options.yes)


def _recover(options: argparse.Namespace) -> int:
    from cluster.commands.recover import recover

    return recover(options.places, options.node, yes=options.yes)


def _demo(options: argparse.Namespace) -> int:
    from cluster.commands.demo import demo

    return demo()
