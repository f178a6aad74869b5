"""What the description of an asynchronous name adds to that of its blocking version.

Both descriptions are blocks of Markdown. A paragraph or an item of a list is kept whole if one of
its sentences is new, because a single sentence often depends on the one before it.
"""

import re
from collections.abc import Iterable, Iterator

_LIST = re.compile(r"(\*\*\w+\*\*\n\n)(- .*)", re.S)
"""A title, such as that of the arguments, and its items."""


def differences(blocks: Iterable[str], blocking: Iterable[str]) -> Iterator[str]:
    """Yield `blocks` without the paragraphs, examples and items that `blocking` also has."""
    known = set()
    for block in blocking:
        title, parts = _split(block)
        known.update(each for part in parts for each in _statements(title, part))
    for block in blocks:
        title, parts = _split(block)
        new = [part for part in parts if not _statements(title, part) <= known]
        if new and title:
            yield title + "".join(new)
        else:
            yield from new


def _split(block: str) -> tuple[str, list[str]]:
    """Return the title and the items of a list, or no title and the paragraphs of other blocks."""
    if listed := _LIST.fullmatch(block):
        return listed[1], re.split(r"(?<=\n)(?=- )", listed[2])
    if "```" in block:
        return "", [block]
    return "", [f"{paragraph}\n" for paragraph in block.strip().split("\n\n")]


def _statements(title: str, part: str) -> set[tuple[str, str]]:
    """Return each sentence with its subject, without links and without the prefix `Async`."""
    text = re.sub(r"\[(`[^`]*`)\]\([^)]*\)", r"\1", part)
    text = re.sub(r"\bAsync(?=[A-Z])", "", " ".join(text.split()))
    if "```" in text:
        # The signature already shows what to await.
        return {("", re.sub(r"\b(async|await) ", "", text))}
    subject = ""
    if title:
        label, text = text.split(": ", 1)
        subject = title + label
    return {(subject, sentence) for sentence in re.split(r"(?<=\.) ", text)}
