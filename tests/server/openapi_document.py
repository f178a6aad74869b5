"""The OpenAPI document, built without a node."""

from functools import cache
from typing import Any

from raftcoord.server.handling.route import Route
from raftcoord.server.routes.openapi import build_document
from raftcoord.shared.incremental import finish


@cache
def document(routes: tuple[Route, ...]) -> dict[str, Any]:
    """Return the document that describes these routes."""
    return finish(build_document(routes))
