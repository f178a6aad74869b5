"""The runner's interface to the link proxy."""

from __future__ import annotations

import contextlib
import itertools
import select
import subprocess
from collections.abc import Iterable, Mapping
from pathlib import Path

import msgspec

from chaos.nemesis import proxy
from chaos.nemesis.proxy import Change, Table
from chaos.nemesis.relay import Counters, Rule
from cluster.environment import ROOT
from cluster.member import last_line

PATIENCE = 10.0
"""Response timeout of the proxy in seconds."""
Pair = tuple[str, str]


class LinksFailed(Exception):
    """Raised when the proxy has exited or does not respond; this is not a violation."""


class Links:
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
        words: Mapping[str, str] = {},
    ) -> None:
        self.nodes = tuple(ports)
        self._table = Table(dict(ports), seed, dict(words))
        self._log = log
        self._process: subprocess.Popen[bytes] | None = None
        self._asked: dict[object, tuple[Rule, ...]] = {}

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
        self._say(self._table)

    def stop(self) -> None:
        process, self._process = self._process, None
        if process is None:
            return
        for stream in (process.stdin, process.stdout):
            assert stream is not None
            with contextlib.suppress(OSError):
                stream.close()
        try:
            process.wait(PATIENCE)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()

    def kill_now(self) -> None:
        """Kill the proxy without waiting; safe in a signal handler."""
        if self._process is not None and self._process.returncode is None:
            self._process.kill()

    def disturb(self, who: object, rules: Iterable[Rule]) -> Counters:
        """Apply rules until `heal(owner)` is called. Rules of different owners add up."""
        self._asked[who] = tuple(rules)
        return self._put()

    def calm(self, who: object) -> Counters:
        """Remove the owner's rules."""
        self._asked.pop(who, None)
        return self._put()

    def reset(self, pairs: Iterable[Pair]) -> Counters:
        """Reset all connections between these pairs, once."""
        return self._put(tuple(pairs))

    def counters(self) -> Counters:
        """Return the traffic counters."""
        return self._put()

    def pairs(self, *nodes: str) -> list[Pair]:
        """Return the directed links that touch these nodes, or all links if none are given."""
        both = itertools.permutations(self.nodes, 2)
        return [pair for pair in both if not nodes or set(pair) & set(nodes)]

    def _put(self, broken: tuple[Pair, ...] = ()) -> Counters:
        together: dict[Pair, Rule] = {}
        for rule in itertools.chain.from_iterable(self._asked.values()):
            pair = (rule.source, rule.target)
            together[pair] = _both(together[pair], rule) if pair in together else rule
        return self._say(Change(tuple(together.values()), broken))

    def _say(self, said: Table | Change) -> Counters:
        process = self._process
        if process is None:
            raise LinksFailed("the link proxy is not running")
        assert process.stdin is not None
        assert process.stdout is not None
        try:
            process.stdin.write(msgspec.json.encode(said) + b"\n")
            process.stdin.flush()
            heard = bool(select.select([process.stdout], [], [], PATIENCE)[0])
            answer = process.stdout.readline() if heard else b""
        except OSError:
            answer = b""
        if not answer:
            raise LinksFailed(f"the link proxy does not respond: {last_line(self._log)}")
        return msgspec.json.decode(answer, type=Counters)


def _both(one: Rule, other: Rule) -> Rule:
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
