"""The contents of the generated files. Each value is quoted for the language of its file."""

import json
import re
import shlex
from collections.abc import Mapping, Sequence
from importlib import resources
from pathlib import Path

from raftcoord.server.handling.auth import operator_credential

Members = Mapping[str, tuple[str, str]]
"""The peer and HTTP address of each member, by id."""

_SECTION = re.compile(r"^(?=[ \t]*\[)", re.MULTILINE)
_CLUSTER = re.compile(r"[ \t]*\[ *cluster *[].]")


def node_sections(node: str, listen: str, ports: tuple[int, int], hosts: Sequence[str]) -> str:
    """Return a new node.toml without `[cluster]`.

    Args:
        listen: the address to listen on.
        ports: those for peers and for HTTP.
        hosts: further names by which clients reach the node.
    """
    return f"""\
# Paths are relative to this file. `raftcoord serve --help` lists all settings.

[node]
id = {json.dumps(node)}
data = "/var/lib/raftcoord"

[http]
host = {json.dumps(listen)}
port = {ports[1]}
hosts = {json.dumps(list(hosts))}

[peers]
host = {json.dumps(listen)}
port = {ports[0]}
secret_file = "secret"

[tls]
cert_file = {json.dumps(f"{node}.pem")}
key_file = {json.dumps(f"{node}.key")}
ca_file = "ca.pem"

"""


def without_cluster(config: str) -> str:
    """Return a node.toml without `[cluster]` and its members, by the same rule as restore.sh."""
    kept = "".join(one for one in _SECTION.split(config) if not _CLUSTER.match(one))
    return f"{kept.rstrip()}\n\n"


def cluster_sections(name: str, members: Members, first_token: int | None) -> str:
    """Return `[cluster]` and its members."""
    lines = ["[cluster]", f"name = {json.dumps(name)}"]
    if first_token is not None:
        lines.append(f"first_token = {first_token}")
    lines += ["", "[cluster.members]"]
    for node, (peer, http) in members.items():
        key = json.dumps(node) if "." in node else node
        lines.append(f"{key} = {{ peer = {json.dumps(peer)}, http = {json.dumps(http)} }}")
    return "".join(f"{line}\n" for line in lines)


def urls(members: Members) -> str:
    """Return the value of RAFTCOORD_NODES."""
    return ",".join(f"https://{http}" for _, http in members.values())


def clients_environment(name: str, members: Members) -> str:
    """Return clients.env. Docker would keep quotes, and no valid name or address needs any."""
    return f"""\
# For systemd's EnvironmentFile=, Docker's --env-file, or a .env file. Copy ca.pem to the path
# below, and add the application's RAFTCOORD_CREDENTIAL_FILE.
RAFTCOORD_NODES={urls(members)}
RAFTCOORD_CLUSTER_NAME={name}
RAFTCOORD_CA=/etc/raftcoord/ca.pem
"""


def operator_script(name: str, members: Members, folder: Path) -> str:
    """Return operator.sh, for the folder at this absolute path."""
    return f"""\
# The variables for `raftcoord` on this workstation. Read them into your shell with the command `.`.
export RAFTCOORD_NODES={shlex.quote(urls(members))}
export RAFTCOORD_CLUSTER_NAME={shlex.quote(name)}
export RAFTCOORD_CA={shlex.quote(str(folder / "ca.pem"))}
export RAFTCOORD_CREDENTIAL_FILE={shlex.quote(str(folder / "admin.credential"))}
unset RAFTCOORD_CREDENTIAL
"""


def admin_credential(secret: bytes) -> str:
    """Return the first admin.credential, which `access begin` replaces."""
    return f"{operator_credential(secret.strip())}\n"


def with_host(script: bytes, host: str) -> bytes:
    """Return an install.sh for a host with this address."""
    line = f"host={shlex.quote(host)}".encode()
    return re.sub(rb"(?m)^host=\S*", lambda _: line, script, count=1)


def shipped(file: str, **values: str) -> str:
    """Return a file from `files`, with each `@KEY@` replaced by its value as one shell word."""
    text = (resources.files(__package__) / "files" / file).read_text("utf-8")
    return re.sub("@([A-Z]+)@", lambda found: shlex.quote(values[found[1].lower()]), text)
