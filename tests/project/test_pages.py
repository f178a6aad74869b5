"""Check the manual: the quick start, repository paths, links and the site build."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import pytest

from tests.contrib.environment import Environment
from tests.project.runner import ROOT

PAGES = [ROOT / "README.md", ROOT / "CHANGELOG.md", *sorted((ROOT / "docs").rglob("*.md"))]
PATH = re.compile(r"(?<![\w/.-])(?:raftcoord|cluster|chaos|bench|tests|docs|\.ci)/[\w./-]*")
NOT_PATHS = {"raftcoord/identity"}  # the name of a ring


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_repository_paths_exist(page: Path) -> None:
    """Paths must start at the repository root; an abbreviated path to a module fails too."""
    text = page.read_text()
    paths = {path.rstrip(".") for path in PATH.findall(text)} - NOT_PATHS
    paths.update(re.findall(r"`([\w/]+/\w+\.py)`", text))
    assert sorted(path for path in paths if not (ROOT / path).exists()) == []


def test_curl_examples_show_errors() -> None:
    """With `-s` alone, curl prints nothing if the node is down."""
    silent = re.compile(r"\bcurl\b(?!.* (-[a-zA-Z]*S|--show-error)).* (-[a-zA-Z]*s|--silent)")
    files = [ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("raftcoord/local/**/*.py")]
    assert [file for file in files if silent.search(file.read_text())] == []


def test_only_the_page_on_upgrades_describes_earlier_versions() -> None:
    history = re.compile(r"feature\s+level|\blevel\s+\d|\b0\.[12]\.0", re.I)
    texts = {page.name: text for page in PAGES if history.search(text := page.read_text())}
    written = {name for name, text in texts.items() if not text.startswith("<!-- generated")}
    assert written == {"CHANGELOG.md", "upgrades.md"}


def anchors(page: Path) -> set[str]:
    """Return the link anchors of a page's headings."""
    headings = re.findall(r"^#+ (.*)", page.read_text(), re.M)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_links_resolve(page: Path) -> None:
    for link in re.findall(r"\]\((?!https?:)([^)]+)\)", page.read_text()):
        file, _, anchor = link.partition("#")
        target = page.parent / file if file else page
        assert target.exists(), link
        assert not anchor or anchor in anchors(target), link


@pytest.mark.slow
def test_site_builds(tmp_path: Path) -> None:
    environment = Environment(tmp_path / "environment")
    environment.pip("install", f"{environment.wheel}[docs]")
    site = tmp_path / "site"
    build = ["build", "--strict", "-f", ROOT / "docs/site/mkdocs.yml", "-d", site]
    done = subprocess.run(
        [environment.folder / "bin" / "mkdocs", *build], capture_output=True, text=True, timeout=200
    )
    assert done.returncode == 0, done.stderr
    routes = (site / "reference/routes/index.html").read_text()
    assert all(path in routes for path in ("/v1/locks/{name}/acquire", "hold_at_least"))
    assert 'class="mermaid"' in (site / "guides/fencing/index.html").read_text()
    locks = (site / "reference/python/locks/index.html").read_text()
    assert 'id="raftcoord.client.Lock.acquire"' in locks, "inherited methods are missing"
    assert "../raftcoord/" not in locks, "a link leaves the site"
    assert "HeldLock" not in locks, "a private constructor is shown"
