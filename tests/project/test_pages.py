"""Check the manual: the quick start, repository paths, links and the site build."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.contrib.harness.environment import Environment
from tests.project.runner import ROOT

PAGES = [ROOT / "README.md", ROOT / "CHANGELOG.md", *sorted((ROOT / "docs").rglob("*.md"))]
PATH = re.compile(r"(?<![\w/.-])(?:raftcoord|cluster|chaos|bench|tests|docs|\.ci)/[\w./-]*")
WIDTH = 120
NOT_PATHS = {"raftcoord/identity"}  # the name of a ring


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_repository_paths_exist(page: Path) -> None:
    """Paths must start at the repository root; an abbreviated path to a module fails too."""
    text = page.read_text()
    paths = {path.rstrip(".") for path in PATH.findall(text)} - NOT_PATHS
    paths.update(re.findall(r"`([\w/]+/\w+\.py)`", text))
    assert sorted(path for path in paths if not (ROOT / path).exists()) == []


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_prose_is_wrapped(page: Path) -> None:
    """Chinese is exempt, because a line break would show as a space."""
    text = page.read_text()
    if page.name == "zh.md" or text.startswith("<!-- generated"):
        return
    prose = re.sub(r"```.*?```|<!-- bench.*?/bench -->", "", text, flags=re.S)
    lines = [line for line in prose.splitlines() if not line.lstrip().startswith("|")]
    assert [line for line in lines if len(line) > WIDTH] == []


def test_curl_examples_show_errors() -> None:
    """With `-s` alone, curl prints nothing if the node is down."""
    silent = re.compile(r"\bcurl\b(?!.* (-[a-zA-Z]*S|--show-error)).* (-[a-zA-Z]*s|--silent)")
    files = [ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("raftcoord/local/**/*.py")]
    assert [file for file in files if silent.search(file.read_text())] == []


def test_only_the_pages_on_upgrades_and_formats_describe_earlier_versions() -> None:
    history = re.compile(r"feature\s+level|\blevel\s+\d|(?<![\d.])0\.[1-7]\.0", re.I)
    texts = {page.name: text for page in PAGES if history.search(text := page.read_text())}
    written = {name for name, text in texts.items() if not text.startswith("<!-- generated")}
    assert written == {"CHANGELOG.md", "upgrades.md", "formats.md"}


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


def test_navigation_lists_every_page_once() -> None:
    """Zensical reports neither a page that the navigation omits, nor an entry without a page."""
    docs = ROOT / "docs"
    listed = re.findall(r'"(\S+\.md)"', (docs / "zensical.toml").read_text())
    assert sorted(docs / page for page in listed) == sorted(docs.rglob("*.md"))


@pytest.mark.slow
def test_site_builds(tmp_path: Path) -> None:
    environment = Environment(tmp_path / "environment")
    environment.pip("install", f"{environment.wheel}[docs]")
    # Zensical writes the site and its cache beside the pages.
    docs = shutil.copytree(ROOT / "docs", tmp_path / "docs", ignore=shutil.ignore_patterns(".*"))
    site = docs / ".site"
    ignored = re.findall(r"^/docs/(.*[^/])$", (ROOT / ".gitignore").read_text(), re.M)
    private = [*ignored, "deploy/.env", "deploy/tls/n1.key", "examples/.cluster/n1.toml"]
    private.append("deploy/kubernetes/base/secret.yaml")
    assert "deploy/secret" in private
    for name in private:
        (docs / name).parent.mkdir(exist_ok=True)
        (docs / name).write_text("private")
    build = ["build", "--strict", "-f", docs / "zensical.toml"]
    done = subprocess.run(
        [environment.folder / "bin/zensical", *build], capture_output=True, text=True, timeout=200
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert "warning" not in (done.stdout + done.stderr).lower()
    assert [name for name in private if (site / name).exists()] == []
    for page in docs.rglob("*.md"):
        folder = page.parent if page.stem == "index" else page.with_suffix("")
        assert (site / folder.relative_to(docs) / "index.html").exists(), page
        # Zensical checks only links to pages, and not those to other files.
        for link in re.findall(r"(?<!\[Source)\]\((?!https?:)([^)#]+)", page.read_text()):
            file = (page.parent / link).resolve()
            assert file.is_relative_to(docs), f"{link} in {page.name} leaves the site"
            assert file.is_file(), link
            is_published = file.suffix == ".md" or (site / file.relative_to(docs)).is_file()
            assert is_published, f"allow {link} in exclude_docs of zensical.toml"
    routes = (site / "reference/routes-generated/index.html").read_text()
    assert all(path in routes for path in ("/v1/locks/{name}/acquire", "hold_at_least"))
    assert 'class="mermaid"' in (site / "guides/fencing/index.html").read_text()
    locks = (site / "reference/python/locks/index.html").read_text()
    assert 'id="lockacquire"' in locks, "inherited methods are missing"
    assert "../raftcoord/" not in locks, "a link leaves the site"
    assert "HeldLock" not in locks, "a private constructor is shown"
