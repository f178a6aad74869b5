"""Helpers for writing HTML and SVG and for formatting numbers and durations.

Pages are self-contained: styles and script are inline, and the content security policy forbids
loading anything.
"""

from __future__ import annotations

from html import escape
from importlib.resources import files

_POLICY = "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; img-src data:"


def tag(name: str, *children: str, **attributes: object) -> str:
    """Render an element. Children are markup; attributes are escaped, or omitted if None.

    In attribute names, `_` becomes `-` and a trailing one is dropped (`class_`).
    """
    shown = "".join(
        f' {key.rstrip("_").replace("_", "-")}="{escape(_plain(value))}"'
        for key, value in attributes.items()
        if value is not None
    )
    return f"<{name}{shown}>{''.join(children)}</{name}>"


def _plain(value: object) -> str:
    return f"{value:.2f}" if isinstance(value, float) else str(value)


def escaped(value: object) -> str:
    """Escape a value for HTML."""
    return escape(str(value))


def number(value: float) -> str:
    """Format a number with thousands separators."""
    return f"{value:,.0f}"


def seconds(value: float) -> str:
    """Format a duration in a suitable unit."""
    if value < 0.001:
        return f"{value * 1e3:.2f} ms"
    if value < 0.9995:
        return f"{value * 1e3:.3g} ms"
    if value < 60:
        return f"{value:.3g} s"
    minutes, rest = divmod(round(value), 60)
    if minutes < 60:
        return f"{minutes} min {rest:02} s"
    hours, minutes = divmod(minutes, 60)
    return f"{hours} h {minutes:02} min"


def resource(file: str) -> str:
    """Read a file of this package."""
    return files("chaos.report").joinpath(file).read_text(encoding="utf-8")


def document(title: str, body: str, style: str, script: str) -> str:
    """Render a full page. `style` and `script` are trusted and must not contain their end tag."""
    return "\n".join(
        (
            "<!doctype html>",
            '<html lang="en"><head><meta charset="utf-8"/>',
            f'<meta http-equiv="Content-Security-Policy" content="{_POLICY}"/>',
            '<meta name="viewport" content="width=device-width, initial-scale=1"/>',
            '<meta name="color-scheme" content="light dark"/>',
            f"<title>{escaped(title)}</title>",
            f"<style>{style}</style><script>{script}</script></head>",
            f"<body>{body}</body></html>\n",
        )
    )
