"""Routing: finds the route for a path in a tree of path segments.

A segment in braces matches any text. Clients send a `/` within a name as %2F, so a path is split
before it is decoded (RFC 3986 §2.4). The segments in `TAILS` match the rest of a path with
its slashes, if no other route has that path.
"""

from collections.abc import Iterable
from functools import lru_cache
from urllib.parse import unquote

from raftcoord.errors import Malformed, MethodNotAllowed, NotFound
from raftcoord.server.handling.route import Route

DTM_PREFIX = "/api/dtmsvr/"
ETCD_PREFIXES = ("/v3/", "/v3beta/")
TAILS = ("{file}", "{key}", "{rest}")
MAX_PATH = 8_192
"""Characters in a path. HTTP allows no longer request line, but a stream would carry a megabyte."""
CACHE_SIZE = 4_096
_CACHED_LENGTH = 256
"""Number and length of the paths whose routes are cached. Decoding a name takes a tenth of the time
of a short request.
"""


class _Node:
    """Node of the routing tree. Its children are either literal segments or one wildcard."""

    __slots__ = ("literals", "methods", "tail", "wildcard")

    def __init__(self) -> None:
        self.literals: dict[str, _Node] = {}
        self.wildcard: _Node | None = None
        self.tail: _Node | None = None
        self.methods: dict[str, Route] = {}


class Router:
    """The routing table of a node."""

    def __init__(self, routes: Iterable[Route]) -> None:
        self._root = _Node()
        for route in routes:
            self._add(route)
        self._find_cached = lru_cache(maxsize=CACHE_SIZE)(self._find)

    def _add(self, route: Route) -> None:
        node = self._root
        for segment in route.path.split("/")[1:]:
            if segment in TAILS:
                node.tail = node.tail or _Node()
                node = node.tail
            elif segment.startswith("{"):
                assert not node.literals, f"{route.path}: a word and any text in one place"
                node.wildcard = node.wildcard or _Node()
                node = node.wildcard
            else:
                assert node.wildcard is None, f"{route.path}: a word and any text in one place"
                node = node.literals.setdefault(segment, _Node())
        assert route.method not in node.methods, f"{route.method} {route.path} twice"
        node.methods[route.method] = route
        if route.method == "GET" and route.head:
            node.methods["HEAD"] = route

    def resolve(self, method: str, path: str) -> tuple[Route, tuple[str, ...]]:
        """Return the route and the decoded path parameters.

        Args:
            path: the path as sent, without the query.

        Raises:
            NotFound: no route has this path.
            MethodNotAllowed: the path does not support this method.
            Malformed: the path is too long, or not percent-encoded UTF-8.
        """
        return (self._find if len(path) > _CACHED_LENGTH else self._find_cached)(method, path)

    def route_at(self, target: str) -> Route | None:
        """Return a route of a target's path, whatever its method; None if there is none."""
        try:
            return next(iter(self._locate(target.partition("?")[0])[0].methods.values()))
        except (Malformed, NotFound):
            return None

    def _find(self, method: str, path: str) -> tuple[Route, tuple[str, ...]]:
        node, names = self._locate(path)
        route = node.methods.get(method)
        if route is None:
            allowed = sorted(node.methods)
            raise MethodNotAllowed(
                f"{path} does not support {method}; allowed: {', '.join(allowed)}",
                method=method,
                allowed=allowed,
            )
        return route, names

    def _locate(self, path: str) -> tuple[_Node, tuple[str, ...]]:
        if len(path) > MAX_PATH:
            text = f"the path has {len(path)} characters, at most {MAX_PATH} are allowed"
            raise Malformed(text, field="path", limit=MAX_PATH, allowed="names of 1-256 bytes")
        segments = path.split("/")
        if "%" in path:
            segments = [_unquote(segment) for segment in segments]
        found = _match(self._root, segments[1:])
        if found is None:
            raise _not_found(path)
        return found


def _match(node: _Node, segments: list[str]) -> tuple[_Node, tuple[str, ...]] | None:
    """Return the node of a path below `node` and the path's parameters; None if it has no route."""
    if not segments:
        return (node, ()) if node.methods else None
    child = node.wildcard or node.literals.get(segments[0])
    found = None if child is None else _match(child, segments[1:])
    if found is None:
        return None if node.tail is None else (node.tail, ("/".join(segments),))
    return found if node.wildcard is None else (found[0], (segments[0], *found[1]))


def _unquote(segment: str) -> str:
    """Percent-decode a path segment. Raises Malformed if it is not UTF-8."""
    if "%" not in segment:
        return segment
    try:
        return unquote(segment, errors="strict")
    except UnicodeDecodeError:
        raise Malformed(
            "the path is not UTF-8", field="path", allowed="UTF-8 in percent encoding"
        ) from None


def _not_found(path: str) -> NotFound:
    shown = path if len(path) <= 200 else f"{path[:200]}…"
    advice = "send a / within a name as %2F"
    if path.startswith(DTM_PREFIX):
        advice = (
            "of dtm's routes, newGid, prepare, registerBranch, submit, abort and query are served"
            " if http.dtm_protocol is true"
        )
    elif path.startswith(ETCD_PREFIXES) or path == "/version":
        advice = "etcd's routes are served if http.etcd_protocol is true"
    return NotFound(f"no route matches {shown!r}; {advice}", path=shown)
