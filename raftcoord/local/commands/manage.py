"""The commands `status`, `logs`, `down` and `wipe`."""

from __future__ import annotations

import contextlib
import json
import signal
import sys
import time
from pathlib import Path
from typing import Any

from raftcoord.local.data.folder import held
from raftcoord.local.data.layout import ClusterLayout, NodeLayout
from raftcoord.local.data.lock import is_held, read_holder
from raftcoord.local.data.state import State
from raftcoord.local.errors import ClusterError
from raftcoord.local.processes import Identity
from raftcoord.local.supervision.control import call_supervisor

UNTIL_DOWN = 30.0
"""Seconds to wait for the supervisor to stop its nodes and exit."""


def nodes_of(places: ClusterLayout, only: int | None) -> list[NodeLayout]:
    """Return all nodes of a data folder, or only the one with that number."""
    state = State.read(places.state)
    if state is None:
        raise ClusterError(f"there is no cluster in {places.shown()}{places.elsewhere()}")
    nodes = state.nodes(places)
    if only is None:
        return nodes
    if only > len(nodes):
        raise ClusterError(f"there is no node {only}; there are n1 to n{len(nodes)}")
    return [nodes[only - 1]]


def status(places: ClusterLayout, *, as_json: bool) -> int:
    """Print the status. Return 0 if all nodes are ready and there is a leader, otherwise 1."""
    found = call_supervisor(places, {"do": "status"}, wait=15)
    if as_json:
        print(json.dumps(found, indent=1))
    else:
        print(f"cluster {found['cluster']} in {places.shown()}, supervisor {found['supervisor']}")
        rows: list[tuple[str, ...]] = [
            ("node", "address", "process", "role", "term", "revision", "lag", "level", "")
        ]
        rows += [_row(node, _lags(found)) for node in found["nodes"]]
        widths = [max(len(row[column]) for row in rows) for column in range(len(rows[0]))]
        for row in rows:
            cells = (cell.ljust(width) for cell, width in zip(row, widths, strict=True))
            print("  ".join(cells).rstrip())
    return 0 if found["leader"] and all(map(_is_ready, found["nodes"])) else 1


def _is_ready(node: dict[str, Any]) -> bool:
    """Return whether a node is ready now. Its phase says only that it has been ready once."""
    reported = node["status"] or {}
    return node["phase"] == "ready" and not node["silent"] and bool(reported.get("ready"))


def _lags(found: dict[str, Any]) -> dict[str, Any]:
    """Return each follower's lag in entries, as reported by the leader."""
    for node in found["nodes"]:
        if node["node"] == found["leader"] and node["status"]:
            peers = node["status"].get("peers") or {}
            return {name: peer.get("lag") for name, peer in peers.items()}
    return {}


def _row(node: dict[str, Any], lags: dict[str, Any]) -> tuple[str, ...]:
    reported = node["status"] or {}
    lag = lags.get(node["node"])
    phase = node["phase"] + (" (silent)" if node["silent"] else "")
    note = "" if phase == "ready" else f"{phase}: {node['reason']}".rstrip(": ")
    if not note and reported.get("cut_off"):
        note = "hears no majority of the nodes"
    return (
        node["node"],
        node["url"],
        str(node["pid"] or "-"),
        str(reported.get("role", "-")),
        str(reported.get("term", "-")),
        str(reported.get("revision", "-")),
        "-" if lag is None else str(lag),
        _level(reported),
        note,
    )


def _level(reported: dict[str, Any]) -> str:
    """Format the cluster's feature level, and the node's if it supports a higher one."""
    level, knows = reported.get("level", "-"), reported.get("knows_level", "-")
    return str(level) if knows == level else f"{level} (knows {knows})"


def down(places: ClusterLayout) -> int:
    """Stop the cluster and wait until the supervisor has exited.

    A supervisor that does not respond gets SIGTERM, then SIGKILL.

    Raises:
        ClusterError: the supervisor did not exit.
    """
    supervisor = Identity.from_json(read_holder(places))
    if not is_held(places):
        _wait_until_gone(places, supervisor, 10)
        print(f"no cluster runs in {places.shown()}{places.elsewhere()}")
        return 0
    try:
        call_supervisor(places, {"do": "down"}, wait=UNTIL_DOWN)
    except ClusterError:
        for number in (signal.SIGTERM, signal.SIGKILL):
            if supervisor is not None and supervisor.send(number):
                _wait_until_gone(places, supervisor, 15)
    # Read the lock file again: a supervisor that was just starting had not written it yet.
    if not _wait_until_gone(places, Identity.from_json(read_holder(places)), 10):
        raise ClusterError(f"the supervisor of {places.shown()} does not end")
    print(f"stopped the cluster in {places.shown()}; its data is kept")
    return 0


def _wait_until_gone(places: ClusterLayout, supervisor: Identity | None, seconds: float) -> bool:
    """Wait until the folder is unlocked and the supervisor has exited; return False on timeout.

    The supervisor unlocks the folder shortly before it exits.
    """
    deadline = time.monotonic() + seconds
    while is_held(places) or (supervisor is not None and supervisor.is_alive()):
        if time.monotonic() > deadline:
            return False
        time.sleep(0.02)
    return True


def wipe(places: ClusterLayout, node: int | None, *, yes: bool) -> int:
    """Remove the data of a stopped cluster, or of one stopped node."""
    if is_held(places):
        if node is None:
            raise ClusterError(f"the cluster runs; `{places.command('down')}` first")
        confirm(f"remove the data of n{node}", yes=yes)
        call_supervisor(places, {"do": "wipe", "node": node})
        return 0
    if State.read(places.state) is None:
        print(f"there is nothing to wipe in {places.shown()}{places.elsewhere()}")
        return 0
    what = "all data" if node is None else f"the data of n{node}"
    confirm(f"remove {what} in {places.shown()}", yes=yes)
    with held(places) as folder:
        if node is None:
            folder.wipe()
        else:
            (place,) = nodes_of(places, node)
            folder.wipe_node(place)
    print(f"removed {what} in {places.shown()}")
    return 0


def confirm(what: str, *, yes: bool) -> None:
    """Prompt for confirmation unless `yes` is set. Raise ClusterError if it is not given."""
    if yes:
        return
    if not sys.stdin.isatty():
        raise ClusterError(f"this would {what}; pass --yes")
    try:
        answer = input(f"{what}? [y/N] ")
    except EOFError:
        answer = ""
    if answer.strip().lower() not in ("y", "yes"):
        raise ClusterError("nothing was changed")


def logs(places: ClusterLayout, nodes: list[NodeLayout], *, lines: int, follow: bool) -> int:
    """Print the last `lines` of each log. With `follow`, print new lines until interrupted."""
    files = {node.id: node.log for node in nodes if node.log.exists()}
    if not files:
        raise ClusterError(f"no node of {places.shown()} has a log yet")
    positions = {}
    for name, log in files.items():
        text, positions[name] = _added(log, 0)
        shown = text.splitlines()[-lines:] if lines > 0 else []
        _show(name if len(files) > 1 else "", shown)
    with contextlib.suppress(KeyboardInterrupt):
        while follow:
            for name, log in files.items():
                text, positions[name] = _added(log, positions[name])
                _show(name if len(files) > 1 else "", text.splitlines())
            time.sleep(0.2)
    return 0


def _show(name: str, lines: list[bytes]) -> None:
    for line in lines:
        text = line.decode(errors="replace")
        print(f"{name}  {text}" if name else text)
    sys.stdout.flush()


def _added(log: Path, position: int) -> tuple[bytes, int]:
    """Return the complete lines after `position` and the new position. Handles truncated logs."""
    try:
        with open(log, "rb") as file:
            if file.seek(0, 2) < position:
                position = 0
            file.seek(position)
            text = file.read()
    except OSError:
        return b"", position
    whole = text[: text.rfind(b"\n") + 1]
    return whole, position + len(whole)
