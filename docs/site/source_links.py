"""MkDocs hook that removes the Python reference's links to the source.

They serve readers of the repository. The site shows the docstrings, and lacks the source files.
"""

import re

_LINK = re.compile(r"^\[Source\]\(.*\)$", re.M)


def on_page_markdown(markdown: str, **_: object) -> str:
    """Return a page without its links to the source."""
    return _LINK.sub("", markdown)
