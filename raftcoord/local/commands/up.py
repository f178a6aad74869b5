"""The `up` command: prepare the data folder and run the supervisor, attached or detached."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import shlex
import shutil
import signal
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path

from raftcoord.local.commands.welcome import next_steps, welcome
from raftcoord.local.data.folder import DataFolder, cannot_use, create_folder, held
from raftcoord.local.data.layout import LAST_PORT, ClusterLayout, check_ports
from raftcoord.local.data.lock import in_use, is_held
from raftcoord.local.errors import ClusterError
from raftcoord.local.processes import PYTHON, SOURCE, Identity, node_environment
from raftcoord.local.supervision.control import ControlServer
from raftcoord.local.supervision.handlers import ControlHandlers
from raftcoord.local.supervision.supervisor import Supervisor

PROGRAM = "RAFTCOORD_NODE_PROGRAM"
LIFE = "--days=3650"
LOST_TRANSACTIONS = "open transactions are not continued; see `raftcoord tx ls --state lost`"


@dataclass(frozen=True)
class UpOptions:
    """Options of `up`.

    Attributes:
        nodes: number of nodes; None for the stored number, or 3.
        port: the first node's port; None for the stored port, or 8080.
        peers_port: the first node's peer port; None for the stored one, or its port + 10,000.
        backup: a file to restore into a new cluster.
        secure: whether to switch the nodes to TLS permanently.
        callbacks: whether to allow loopback callbacks from now on.
        report: descriptor to which a detached supervisor reports until it is ready.
    """

    places: ClusterLayout
    nodes: int | None
    port: int | None
    peers_port: int | None
    restart: bool
    backup: Path | None = None
    secure: bool = False
    callbacks: bool = False
    report: int | None = None


class EventOutput:
    """Output for events: cluster.log, and the terminal or the parent of a detached supervisor."""

    def __init__(self, places: ClusterLayout, report: int | None) -> None:
        self._places = places
        self._report = report

    def say(self, line: str) -> None:
        stamped = f"{time.strftime('%H:%M:%S')}  {line}"
        with contextlib.suppress(OSError), open(self._places.log, "a", encoding="utf-8") as log:
            log.write(stamped + "\n")
        self.show("say", stamped)

    def show(self, kind: str, text: str) -> None:
        """Show a text without logging it. Errors from a closed terminal are ignored."""
        with contextlib.suppress(OSError):
            if self._report is not None:
                os.write(self._report, json.dumps({kind: text}).encode() + b"\n")
            elif kind != "error":
                print(text, flush=True)

    def end_report(self) -> None:
        """Close the pipe to the parent. Later events go only to the log."""
        if self._report is not None:
            os.close(self._report)
            self._report = None


def node_program() -> list[str]:
    """Return the command line of a node. Tests override it through the environment."""
    return shlex.split(os.environ.get(PROGRAM, "")) or [*PYTHON, "-m", "raftcoord"]


def run_raftcoord(*words: str) -> tuple[int, str]:
    """Run a `raftcoord` subcommand in the nodes' environment. Return its exit status and error."""
    command = [*node_program(), *words]
    done = subprocess.run(
        command, cwd=SOURCE, check=False, capture_output=True, text=True, env=node_environment()
    )
    return done.returncode, done.stderr.strip().rpartition("\n")[2].removeprefix("raftcoord: ")


def up(options: UpOptions) -> int:
    """Run a cluster until it is stopped."""
    output = EventOutput(options.places, options.report)
    try:
        create_folder(options.places)
        with held(options.places) as folder:
            state = folder.settle(options.nodes, options.port, options.peers_port)
            _end_orphans(options.places)
            nodes = state.nodes(options.places)
            peers_advice = "choose others with --peers-port" if folder.state is None else None
            check_ports(nodes, _port_advice(folder, state.port), peers_advice)
            if options.backup is not None:
                folder.schedule_restore(state, options.backup)
            state.secure = state.secure or options.secure
            if state.secure:
                certify(options.places, [node.id for node in nodes])
            folder.prepare(state, callbacks=options.callbacks)
            if state.restoring:
                _restore(folder, output)
            asyncio.run(_supervise(folder, options, output))
    except (ClusterError, OSError) as problem:
        output.show("error", str(problem))
        raise
    return 0


def certify(places: ClusterLayout, nodes: list[str]) -> None:
    """Generate all certificates of a secure cluster atomically, unless they exist."""
    if places.certificates.is_dir():
        return
    shutil.rmtree(places.new_certificates, ignore_errors=True)
    for_whom = [f"--node={node}" for node in nodes]
    status, error = run_raftcoord("certs", "init", str(places.new_certificates), *for_whom, LIFE)
    if status:
        raise ClusterError(f"there are no certificates for a secure cluster: {error}")
    places.new_certificates.replace(places.certificates)


def _restore(folder: DataFolder, output: EventOutput) -> None:
    """Restore the backup on each node that has no data yet."""
    backup = str(folder.places.backup)
    for node in folder.nodes():
        if not node.has_journal():
            words = ["snapshot", "restore", backup, "--config", str(node.config)]
            status, error = run_raftcoord(*words)
            if status:
                other = folder.places.command("up --restore FILE")
                raise ClusterError(
                    f"the backup cannot be restored: {error}; give another with `{other}`"
                )
            output.say(f"{node.id} begins with the backup")
    folder.note_restored()
    output.say(LOST_TRANSACTIONS)


async def _supervise(folder: DataFolder, options: UpOptions, output: EventOutput) -> None:
    def ready(supervisor: Supervisor) -> None:
        output.show("ready", welcome(supervisor))
        output.end_report()
        # The parent of a detached supervisor prints these, because it runs in the user's folder.
        if options.report is None and (steps := next_steps(options.places, detached=False)):
            output.show("say", steps)

    supervisor = Supervisor(
        folder, program=node_program(), restart=options.restart, say=output.say, on_ready=ready
    )
    # Do this before the first line is printed: a script may react to it with a signal.
    supervisor.install_signal_handlers()
    control = ControlServer(folder.places, ControlHandlers(supervisor).handle)
    await control.open()
    folder.write_holder(str(control.path))
    shown = folder.places.shown()
    output.say(f"starting {len(supervisor.members)} nodes; their data is in {shown}")
    try:
        await supervisor.run()
    finally:
        await control.close()


def _port_advice(folder: DataFolder, port: int) -> str:
    other = min(port + 1000, LAST_PORT)
    if folder.state is None:
        command = folder.places.command(f"up --port {other}")
        return f"choose others with --port, for example `{command}`"
    return (
        "stop that program (the cluster here was made with these ports), or start another cluster"
        f" with `--data DIR --port {other}`"
    )


def _end_orphans(places: ClusterLayout) -> None:
    """Kill the recorded nodes of a previous supervisor that are still running."""
    try:
        written = json.loads(places.running.read_text(encoding="utf-8"))
        known = [Identity.from_json(entry) for entry in written.values()]
    except (OSError, ValueError, AttributeError):
        return
    orphans = [identity for identity in known if identity is not None]
    for identity in orphans:
        identity.send(signal.SIGKILL)
    deadline = time.monotonic() + 5
    while any(identity.is_alive() for identity in orphans) and time.monotonic() < deadline:
        time.sleep(0.02)


def detach(options: UpOptions) -> int:
    """Run `up` in a background process, and return when the nodes are ready."""
    if is_held(options.places):
        raise ClusterError(in_use(options.places))
    create_folder(options.places)
    try:
        options.places.log.touch(mode=0o600)
    except OSError as error:
        raise cannot_use(options.places, error) from error
    read, write = os.pipe()
    launcher = options.places.launcher
    command = [*PYTHON, "-m", *launcher.module, "up", *_arguments(options), f"--report={write}"]
    with options.places.log.open("ab") as log:
        child = subprocess.Popen(
            command,
            cwd=SOURCE,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=log,
            start_new_session=True,
            pass_fds=[write],
        )
    try:
        os.close(write)
        return _follow(child, read, options.places)
    except BaseException:
        # Leave no process behind after a failure or an interrupt.
        child.terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):
            child.wait(25)
        child.kill()
        raise


def _follow(child: subprocess.Popen[bytes], read: int, places: ClusterLayout) -> int:
    def show(text: str) -> None:
        # Flush, so that progress is visible through a pipe. Its reader may leave, as `head` does.
        with contextlib.suppress(BrokenPipeError):
            print(text, flush=True)

    with os.fdopen(read, encoding="utf-8") as report:
        for line in report:
            message = json.loads(line)
            if "error" in message:
                raise ClusterError(message["error"])
            if "ready" in message:
                show(message["ready"])
                if steps := next_steps(places, detached=True):
                    show(steps)
                down = places.command("down")
                show(f"The cluster runs as process {child.pid}; `{down}` stops it.")
                return 0
            show(message["say"])
    child.wait()
    raise ClusterError(f"the supervisor ended before its nodes were ready; see {places.log}")


def _arguments(options: UpOptions) -> list[str]:
    arguments = ["--data", str(Path(options.places.folder).absolute())]
    if options.nodes is not None:
        arguments += ["--nodes", str(options.nodes)]
    if options.port is not None:
        arguments += ["--port", str(options.port)]
    if options.peers_port is not None:
        arguments += ["--peers-port", str(options.peers_port)]
    if not options.restart:
        arguments.append("--no-restart")
    if options.secure:
        arguments.append("--secure")
    if options.callbacks:
        arguments.append("--callbacks")
    if options.backup is not None:
        arguments += ["--restore", str(options.backup.absolute())]
    return arguments
