"""Real proxies with the configurations of docs/operate/proxies.md."""

import re
import shutil
import socket
import subprocess
from pathlib import Path

from raftcoord.local.data.layout import free_port
from tests import debian
from tests.cluster.harness import wait_for
from tests.project.runner import ROOT

DEPLOY = ROOT / "docs" / "deploy"
NGINX = """
pid {folder}/pid;
error_log {folder}/log;
user root;
events {{}}
"""
HTTP = "http {{ access_log {folder}/access; include {folder}/site.conf; }}"
TCP = "include {folder}/site.conf;"
STREAM_MODULE = Path("/usr/lib/nginx/modules/ngx_stream_module.so")


class Proxy:
    """nginx or HAProxy with its documented configuration, changed only in ports.

    Args:
        nodes: host:port of each.
        tcp: whether to use the configuration for TCP instead of HTTP.
    """

    def __init__(self, name: str, folder: Path, *nodes: str, tcp: bool = False) -> None:
        package = {"nginx": "nginx-light"}.get(name, name)
        path = debian.program(
            lambda: shutil.which(name, path="/usr/sbin:/usr/local/sbin:/usr/bin"), name, package
        )
        self.port = free_port(1)
        self.url = f"http://127.0.0.1:{self.port}"
        file = name + ("-tcp" if tcp else "") + (".conf" if name == "nginx" else ".cfg")
        text = re.sub(
            r"(listen |bind ):?(80|2379)\b",
            rf"\g<1>127.0.0.1:{self.port}",
            (DEPLOY / file).read_text(),
        )
        lines = [line for line in text.splitlines() if "127.0.0.1:8083" not in line]
        for port, node in zip((8081, 8082), (nodes * 2)[:2], strict=True):
            lines = [line.replace(f"127.0.0.1:{port}", node) for line in lines]
        (folder / "site.conf").write_text("\n".join(lines) + "\n")
        main = NGINX + (TCP if tcp else HTTP)
        if name == "nginx" and tcp:
            debian.program(
                lambda: STREAM_MODULE.exists() or None, "stream module", "libnginx-mod-stream"
            )
            main = f"load_module {STREAM_MODULE};{main}"
        (folder / "main.conf").write_text(main.format(folder=folder))
        commands = {
            "nginx": ["-p", folder, "-c", folder / "main.conf", "-g", "daemon off;"],
            "haproxy": ["-db", "-f", folder / "site.conf"],
        }
        self._log = (folder / "output").open("w")
        self._process = subprocess.Popen([path, *commands[name]], stderr=self._log)
        wait_for(self._is_open, f"{name} listens")

    def _is_open(self) -> bool:
        assert self._process.poll() is None, Path(self._log.name).read_text()
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0

    def close(self) -> None:
        self._process.terminate()
        self._process.wait()
        self._log.close()
