"""Protection against cross-site requests and DNS rebinding.

Any web page can make a browser send requests to 127.0.0.1. Origin and Sec-Fetch-Site reveal such a
request (W3C Fetch Metadata; RFC 6454). An unknown Host reveals a name that was rebound to this
address to evade those checks. Rebinding needs a name, so an IP address is always accepted as Host,
and probes, published ports and load balancers need no configuration. /livez and /readyz accept any
Host, because Envoy's health checks send the name of its pool.

Over plain HTTP to another machine, browsers send no Sec-Fetch-Site, and no Origin with a GET. That
leaves Referer, which a page can suppress, and User-Agent, which it cannot change. The simple
protocol's GET writes, so a browser may send it only with a header that shows it to be same-origin.
The address does not help: browsers treat even 0.0.0.0 and [::ffff:127.0.0.1] as other machines
(W3C Secure Contexts §3.1), although they reach this one.
"""

from collections.abc import Iterable

from raftcoord.consensus.transport.peers import is_ip
from raftcoord.errors import Forbidden
from raftcoord.server.addresses import host_of
from raftcoord.server.handling.request import Request
from raftcoord.server.handling.router import Router

_CACHE_SIZE = 1_000
_TRUSTED_SITES = ("same-origin", "none")


def is_browser(user_agent: str) -> bool:
    """Return whether a User-Agent is a browser's. PowerShell's also starts with "Mozilla"."""
    return "Gecko" in user_agent  # Chrome and Safari say "like Gecko"


class Origins:
    """Validator of a request's host and origin.

    Args:
        hosts: host names of this node besides localhost, without ports.
    """

    def __init__(self, hosts: Iterable[str], router: Router) -> None:
        self._router = router
        self._hosts = {host_of(host) for host in hosts} | {"localhost"}
        self._known: set[str] = set()

    def check(self, request: Request) -> None:
        """Raise Forbidden if the Host is unknown or the request is cross-site."""
        headers = request.headers
        host = headers.get("Host")
        # After DNS rebinding, a request looks same-origin, and only its Host reveals it.
        if (
            host is not None
            and not self.is_known_host(host)
            and not self._accepts_any_host(request)
        ):
            raise Forbidden(
                f"{host[:200]!r} is not a host name of this node; add it to http.hosts",
                reason="unknown-host",
            )
        # A link from another site may open one of our pages, but nothing else.
        site = headers.get("Sec-Fetch-Site")
        if site is not None and site not in _TRUSTED_SITES and not self._follows_link(request):
            raise Forbidden("cross-site requests are not allowed", reason="cross-site")
        origin = headers.get("Origin")
        if origin is not None and origin not in (f"http://{host}", f"https://{host}"):
            text = f"a page of {origin[:200]} may not send requests to {(host or '')[:200]!r}"
            text += "; a proxy between them has to forward the Host header"
            raise Forbidden(text, reason="cross-site")
        # Over plain HTTP, a GET has neither of the headers above, yet some GETs write.
        page = headers.get("Referer")
        own_pages = (f"http://{host}/", f"https://{host}/")
        if page is not None and not page.startswith(own_pages) and self._get_writes(request):
            raise Forbidden("cross-site requests are not allowed", reason="cross-site")
        # A page can suppress Referer. A browser's POST always has Origin (Fetch Standard §3.2).
        if (
            (site, origin, page) == (None, None, None)
            and request.method == "GET"
            and is_browser(headers.get("User-Agent", ""))
            and self._get_writes(request)
        ):
            text = (
                "this request has a browser's User-Agent, so a foreign web page may have caused it;"
                " send it with curl, or give your program a User-Agent of its own"
            )
            raise Forbidden(text, reason="cross-site")

    def is_known_host(self, authority: str) -> bool:
        """Return whether a Host header is an IP address or a name of this node."""
        if authority in self._known:
            return True
        host = host_of(authority)
        is_known = host in self._hosts or is_ip(host)
        if is_known and len(self._known) < _CACHE_SIZE:
            self._known.add(authority)
        return is_known

    def _get_writes(self, request: Request) -> bool:
        route = self._router.route_at(request.target)
        return route is not None and route.protocol.writes_with_get

    def _accepts_any_host(self, request: Request) -> bool:
        route = self._router.route_at(request.target)
        return route is not None and route.any_host

    def _follows_link(self, request: Request) -> bool:
        """Return whether the request navigates a window, not a frame, to one of our pages."""
        route = self._router.route_at(request.target)
        return (
            route is not None
            and route.is_page
            and "?" not in request.target
            and request.method == "GET"
            and request.headers.get("Sec-Fetch-Mode") == "navigate"
            and request.headers.get("Sec-Fetch-Dest") == "document"
        )
