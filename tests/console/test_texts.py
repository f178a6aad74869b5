"""Every console text exists in both languages and is used."""

from __future__ import annotations

import json
import re

import pytest

from raftcoord.machine.events import SHOWN
from raftcoord.server.console import FILES

LANGUAGES = ("en", "zh")
SCRIPTS = {
    name: file.data.decode()
    for name, file in FILES.items()
    if name.endswith(".js") and name.removesuffix(".js") not in LANGUAGES
}


def texts(language: str) -> dict[str, str]:
    """Parse a language file, which is JSON after `export default`, rejecting duplicate keys."""
    source = FILES[f"{language}.js"].data.decode()
    found = json.loads(source.removeprefix("export default").strip().removesuffix(";"))
    assert len(re.findall(r'^  "', source, re.M)) == len(found)
    return found


def placeholders(text: str) -> set[str]:
    """Return the placeholder names in a text."""
    return {place.partition("|")[0] for place in re.findall(r"{([^}]+)}", text)}


def test_both_languages_have_the_same_texts_with_the_same_values() -> None:
    english, chinese = texts("en") | texts("problems"), texts("zh")
    assert english.keys() == chinese.keys()
    for key, text in english.items():
        assert text, key
        assert placeholders(text) == placeholders(chinese[key]), key


def test_no_text_is_missing_and_none_is_left_over() -> None:
    known = texts("en")
    source = "\n".join(SCRIPTS.values())
    used = set(re.findall(r'\b(?:t|say|has)\(\s*"([^"]+)"', source))
    assert used <= known.keys()
    # Other keys are computed: `state.${state}`, and names of sections and actions.
    begun = tuple(re.findall(r"`([\w-]+\.)\$\{", source))
    ended = tuple(re.findall(r"\$\{what\}(-\w+)`", source))
    for key in known.keys() - used:
        assert key.startswith(begun) or key.endswith(ended) or f'"{key}"' in source, key


@pytest.mark.parametrize("language", LANGUAGES)
def test_every_visible_event_has_a_text(language: str) -> None:
    expected = {f"event.{kind}" for kind, shown in SHOWN.items() if shown is not None}
    assert {key for key in texts(language) if key.startswith("event.")} == expected
