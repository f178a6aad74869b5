"""The output of `up` once the nodes are ready."""

from __future__ import annotations

import os
import shlex

from raftcoord.local.commands.manage import nodes_of
from raftcoord.local.data.layout import INSTALLED, ClusterLayout
from raftcoord.local.supervision.supervisor import Supervisor


def welcome(supervisor: Supervisor) -> str:
    """Return the text with the nodes' URLs and example commands."""
    leader = supervisor.monitor.leader
    nodes = [member.place for member in supervisor.members]
    ready = [member for member in supervisor.members if member.phase == "ready"]
    url = [member.place.url for member in (ready * 3)[:3]]
    lines = [f"\n{len(ready)} of {len(nodes)} nodes are ready."]
    for member in supervisor.members:
        note = "  leads" if leader and leader[0] == member.id else ""
        note = note if member.phase == "ready" else f"  {member.phase}: {member.reason}"
        lines.append(f"  {member.id}  {member.place.url}{note}")
    # The leader's console shows the most, and can transfer leadership.
    console = next((one.url for one in nodes if leader and one.id == leader[0]), url[0])
    json_type = "-H 'Content-Type: application/json'"
    curl = "curl -sS"
    if nodes[0].secure:
        authority = shlex.quote(str(supervisor.folder.places.authority))
        curl = f"curl -sS --cacert {authority}"
        lines.append(f"\nClients trust them with\n  export RAFTCOORD_CA={authority}")
    if (secret := supervisor.folder.places.callback_secret).exists():
        lines.append(f"\nCallbacks to this machine are allowed, and signed with {secret}")
    lines += [
        f"\nSee it live in a browser: {console}/",
        "\nTake a lock, look at it through another node, show a node's status:",
        f'  {curl} {url[0]}/v1/locks/orders/acquire {json_type} -d \'{{"owner":"me","ttl":60}}\'',
        f"  {curl} {url[1]}/v1/locks/orders",
        f"  {curl} {url[2]}/v1/status\n",
    ]
    return "\n".join(lines)


def next_steps(places: ClusterLayout, *, detached: bool) -> str:
    """Return commands to try; "" in a clone, where the shell does not find `raftcoord`."""
    if places.launcher != INSTALLED:
        return ""
    where = "" if detached else ", in another terminal in this folder"
    urls = ",".join(node.url for node in nodes_of(places, None))
    lines = [
        f"Try this next{where}. Python's Client() reads the same variable:",
        f"  export RAFTCOORD_NODES={urls}",
        *(["  unset RAFTCOORD_CLUSTER_NAME"] if os.environ.get("RAFTCOORD_CLUSTER_NAME") else []),
        "  raftcoord lock run report -- echo I hold the lock",
        f"  {places.command('kill 1')}",
        f"  {places.command('status')}\n",
    ]
    if not detached:
        lines.append("The cluster runs until Ctrl-C.\n")
    return "\n".join(lines)
