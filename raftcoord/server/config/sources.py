"""Readers for the three sources of configuration: TOML file, environment and flags."""

import codecs
import re
import tomllib
import unicodedata
from pathlib import Path
from typing import Any, Final

from raftcoord.errors import ConfigInvalid

_ODD: Final = ("Zs", "Cf", "Pd", "Pi", "Pf")
"""Unicode categories of spaces, invisible characters, dashes and curly quotes."""


def read(path: str | None) -> dict[str, Any]:
    """Parse a TOML file; return an empty dict if `path` is None. Raises ConfigInvalid."""
    if path is None:
        return {}
    try:
        return tomllib.loads(_text(Path(path).read_bytes()))
    except OSError as error:
        raise ConfigInvalid(
            f"the configuration file {path} cannot be read: {error.strerror}", field="config"
        ) from error
    except UnicodeDecodeError as error:
        raise ConfigInvalid(f"{path} is not UTF-8: {error}", field="config") from error
    except tomllib.TOMLDecodeError as error:
        text = f"{path} is not TOML: {error}{_odd_character(path, str(error))}"
        raise ConfigInvalid(text, field="config") from error


def _odd_character(path: str, error: str) -> str:
    """Return a hint if the line of a syntax error has a character that only looks like ASCII.

    Such characters are common in text copied from web pages.
    """
    found = re.search(r"at line (\d+)", error)
    if found is None:
        return ""
    line = _text(Path(path).read_bytes()).split("\n")[int(found[1]) - 1]
    odd = next((one for one in line if one > "~" and unicodedata.category(one) in _ODD), None)
    return "" if odd is None else f"; the line contains a {unicodedata.name(odd, repr(odd))}"


def _text(data: bytes) -> str:
    """Decode UTF-8 with or without a BOM, or UTF-16 with a BOM as Windows PowerShell writes it."""
    is_utf16 = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    return data.decode("utf-16" if is_utf16 else "utf-8-sig").replace("\r\n", "\n")
