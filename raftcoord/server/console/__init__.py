"""Static files of the web console: a live view of the cluster, and an API explorer.

The files are plain HTML, CSS and JavaScript modules, served without a build step. They contain no
cluster data, so they need no authentication.

- `main.js` polls the node and shows the page that the URL names; `docs.js` is the API explorer.
- `pages/` has the sections of the console.
- `parts/` has their components: lists, detail pages, tables and dialogs.
"""

import json
from hashlib import sha256
from pathlib import Path
from typing import Final, NamedTuple

from raftcoord.server.operations.health_problems import TEMPLATES

_MEDIA: Final = {
    ".html": b"text/html; charset=utf-8",
    ".css": b"text/css; charset=utf-8",
    ".js": b"text/javascript; charset=utf-8",
    ".svg": b"image/svg+xml",
}


class File(NamedTuple):
    """Static file, ready to be served.

    Attributes:
        media: the Content-Type.
        tag: the ETag, including its quotes (RFC 9110 §8.8.3).
    """

    data: bytes
    media: bytes
    tag: str


def _file(data: bytes, suffix: str) -> File:
    return File(data, _MEDIA[suffix], f'"{sha256(data).hexdigest()[:20]}"')


def _english_problems() -> File:
    """Return the module with the English texts of the health problems, in the format of en.js."""
    texts = {f"problem.{code}": template for code, template in TEMPLATES.items()}
    return _file(f"export default {json.dumps(texts, indent=2)};\n".encode(), ".js")


_FOLDER: Final = Path(__file__).parent
FILES: Final = {
    path.relative_to(_FOLDER).as_posix(): _file(path.read_bytes(), path.suffix)
    for path in sorted(_FOLDER.rglob("*"))
    if path.suffix in _MEDIA
} | {"problems.js": _english_problems()}
"""All files by their path below /console/."""
