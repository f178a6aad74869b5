"""Entity tags and conditional requests (RFC 9110 §8.8.3 and §13)."""

import re
from typing import Final, NamedTuple

from raftcoord.errors import Malformed
from raftcoord.server.handling.media import Headers, wants_msgpack

HEADERS: Final = ("If-Match", "If-None-Match")
ANY: Final = "*"
MAX_PARSED = 4_096
"""Tags above which a header counts as unreadable. The headers of a request can hold 300,000."""
MAX_TAGS = 16
"""Maximum number of entity tags in the precondition of a write; each may cost a log entry."""
_TAG: Final = re.compile(r'[\s,]*((?:W/)?"[\x21\x23-\x7e\x80-\U0010ffff]*")[\s,]*')
_MSGPACK_SUFFIX: Final = "+msgpack"


def entity_tag(headers: Headers, version: int) -> str:
    """Return the entity tag of a GET response in the format that the client prefers.

    A strong tag identifies exact bytes, so JSON and MessagePack differ: `"7"` and `"7+msgpack"`.
    """
    return f'"{version}{_MSGPACK_SUFFIX * wants_msgpack(headers)}"'


def version_of(tag: str) -> int | None:
    """Return the version in one of our tags; None for any other tag."""
    digits = tag.strip('"').removesuffix(_MSGPACK_SUFFIX)
    return int(digits) if digits.isascii() and digits.isdigit() and len(digits) < 19 else None


def tags_in(headers: Headers, header: str) -> list[str] | None:
    """Return the entity tags in If-Match or If-None-Match.

    Returns:
        `["*"]` for any; None if the request has no such header, or one that is not a list of tags.
    """
    text = ",".join(headers.getall(header, ())).strip()
    if text == ANY:
        return [ANY]
    tags: list[str] = []
    at = 0
    while at < len(text):
        found = _TAG.match(text, at)
        if found is None or len(tags) == MAX_PARSED:
            return None
        tags.append(found[1])
        at = found.end()
    return tags or None


def is_cached(headers: Headers, tag: str) -> bool:
    """Return whether If-None-Match contains the tag of the GET response.

    The comparison is weak: it ignores `W/`, which proxies add when they compress.
    """
    tags = tags_in(headers, "If-None-Match") or ()
    return ANY in tags or tag in (one.removeprefix("W/") for one in tags)


def is_excluded(headers: Headers, tag: str) -> bool:
    """Return whether If-Match is present and lists only other tags or weak ones."""
    tags = tags_in(headers, "If-Match")
    return "If-Match" in headers and not {ANY, tag} & set(tags or ())


class Condition(NamedTuple):
    """Precondition of a write, from If-Match and If-None-Match.

    Attributes:
        versions: the versions that If-Match allows, latest first. (None,) allows any. () allows
            none, because weak and unknown tags never match.
        exists: True for `If-Match: *`, False for `If-None-Match: *`.
        excluded: the versions in If-None-Match.
    """

    versions: tuple[int | None, ...] = (None,)
    exists: bool | None = None
    excluded: frozenset[int] = frozenset()

    @classmethod
    def of(cls, headers: Headers) -> "Condition":
        """Return the condition of a request. Raises Malformed if a header has no entity tags."""
        match, none_match = (_tags(headers, header) for header in HEADERS)
        if match is None and none_match is None:
            return _ALWAYS
        if match == none_match == [ANY]:
            text = "If-Match: * and If-None-Match: * exclude each other"
            raise Malformed(text, field="If-Match", allowed="one of them")
        exists = True if match == [ANY] else False if none_match == [ANY] else None
        versions: tuple[int | None, ...] = (None,)
        if match is not None and match != [ANY]:
            versions = tuple(sorted(_versions(match), reverse=True))
        weakly = [tag.removeprefix("W/") for tag in none_match or ()]
        return cls(versions, exists, _versions(weakly))


_ALWAYS: Final = Condition()


def _versions(tags: list[str]) -> frozenset[int]:
    return frozenset(version for tag in tags if (version := version_of(tag)) is not None)


def _tags(headers: Headers, header: str) -> list[str] | None:
    """Return the tags of a header; None if the request does not have it."""
    text = headers.get(header)
    if text is None:
        return None
    if text.isascii() and text.isdigit() and len(text) < 19:  # a version without its quotes
        return [f'"{text}"']
    tags = tags_in(headers, header)
    if tags is None or len(tags) > MAX_TAGS:
        raise Malformed(
            f"{header} is {text[:40]!r}; allowed: *, or up to {MAX_TAGS} entity tags",
            field=header,
            allowed='*, or entity tags like "7"',
        )
    return tags


def reject_conditions(headers: Headers) -> None:
    """Reject a condition that the route does not check.

    Ignoring it would overwrite data that the client protects with it.

    Raises:
        Malformed: the request has such a header.
    """
    for header in filter(headers.__contains__, HEADERS):
        raise unsupported(header)


def unsupported(header: str) -> Malformed:
    """Return the error for a header that the route would ignore."""
    text = f"{header} is not supported by this route"
    return Malformed(text, field=header, allowed="no such header")
