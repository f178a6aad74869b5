"""The runner's interface to the link proxy."""

from __future__ import annotations

import contextlib
import itertools
import select
import subprocess
from collections.abc import Iterable, Mapping
from pathlib import Path

import msgspec

from chaos.nemesis.fault import Rule
from chaos.nemesis.network import proxy
from chaos.nemesis.network.proxy import Change, ProxyConfig
from chaos.nemesis.network.relay import Counters
from cluster.environment import ROOT
from cluster.supervision.member import last_line

TIMEOUT = 10.0
"""Response timeout of the proxy in seconds."""
Pair = tuple[str, str]


class LinksFailed(Exception):
    """Raised when the proxy has exited or does not respond; this is not a violation."""


class ProxiedLinks:
    """The proxy process and the rules of all active faults.

    Args:
        ports: for each node, the port that its peers dial and the port that it listens on.
        log: file for the proxy's stderr.
        markers: for each node, a command-line argument unique to its process; needed with TLS.
    """

    def __init__(
        self,
        ports: Mapping[str, tuple[int, int]],
        log: Path,
        seed: str = "",
        markers: Mapping[str, str] = {},
    ) -> None:
        self.nodes = tuple(ports)
        self._config = ProxyConfig(dict(ports), seed, dict(markers))
        self._log = log
        self._process: subprocess.Popen[bytes] | None = None
        self._rules_by_owner: dict[object, tuple[Rule, ...]] = {}

    def start(self) -> None:
        """Start the proxy and wait until it listens. Raises OSError or LinksFailed."""
        with self._log.open("ab") as out:
            self._process = subprocess.Popen(
                proxy.program(),
                cwd=ROOT,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=out,
                start_new_session=True,
            )
        self._send(self._config)

    def stop(self) -> None:
        process, self._process = self._process, None
        if process is None:
            return
        for stream in (process.stdin, process.stdout):
            assert stream is not None
            with contextlib.suppress(OSError):
                stream.close()
        try:
            process.wait(TIMEOUT)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()

    def kill_now(self) -> None:
        """Kill the proxy without waiting; safe in a signal handler."""
        if self._process is not None and self._process.returncode is None:
            self._process.kill()

    def apply_rules(self, owner: object, rules: Iterable[Rule]) -> Counters:
        """Apply rules until `heal(owner)` is called. Rules of different owners add up."""
        self._rules_by_owner[owner] = tuple(rules)
        return self._update()

    def heal(self, owner: object) -> Counters:
        """Remove the owner's rules."""
        self._rules_by_owner.pop(owner, None)
        return self._update()

    def reset(self, pairs: Iterable[Pair]) -> Counters:
        """Reset all connections between these pairs, once."""
        return self._update(tuple(pairs))

    def counters(self) -> Counters:
        """Return the traffic counters."""
        return self._update()

    def pairs(self, *nodes: str) -> list[Pair]:
        """Return the directed links that touch these nodes, or all links if none are given."""
        both = itertools.permutations(self.nodes, 2)
        return [pair for pair in both if not nodes or set(pair) & set(nodes)]

    def _update(self, broken: tuple[Pair, ...] = ()) -> Counters:
        together: dict[Pair, Rule] = {}
        for rule in itertools.chain.from_iterable(self._rules_by_owner.values()):
            pair = (rule.source, rule.target)
            together[pair] = _combine(together[pair], rule) if pair in together else rule
        return self._send(Change(tuple(together.values()), broken))

    def _send(self, message: ProxyConfig | Change) -> Counters:
        process = self._process
        if process is None:
            raise LinksFailed("the link proxy is not running")
        assert process.stdin is not None
        assert process.stdout is not None
        try:
            process.stdin.write(msgspec.json.encode(message) + b"\n")
            process.stdin.flush()
            readable = bool(select.select([process.stdout], [], [], TIMEOUT)[0])
            answer = process.stdout.readline() if readable else b""
        except OSError:
            answer = b""
        if not answer:
            raise LinksFailed(f"the link proxy does not respond: {last_line(self._log)}")
        return msgspec.json.decode(answer, type=Counters)


def _combine(one: Rule, other: Rule) -> Rule:
    storms = [rule.storm for rule in (one, other) if rule.storm]
    return Rule(
        one.source,
        one.target,
        one.hold or other.hold,
        one.delay + other.delay,
        one.jitter + other.jitter,
        max(one.loss, other.loss),
        max(one.reset, other.reset),
        min(storms, default=0.0),
    )
