"""The messages that docs/operate/troubleshooting.md quotes exist in the code."""

import re

from tests.project.runner import ROOT


def test_quoted_messages_exist() -> None:
    source = "".join(file.read_text() for file in ROOT.glob("raftcoord/**/*.py"))
    source = re.sub(r'"\n\s*f?"', "", source)  # join literals that continue on the next line
    page = (ROOT / "docs/operate/troubleshooting.md").read_text()
    symptoms = " ".join(re.findall(r"^- \*\*(.*?):\*\*", page, re.M | re.S))
    messages = re.findall(r"`(.*?)`", symptoms)
    assert messages
    for message in messages:
        pattern = re.escape(message).replace("…", r"\{.*\}")
        is_in_source = re.search(pattern, source) is not None
        assert is_in_source, message
