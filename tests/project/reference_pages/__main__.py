"""Rewrite the generated reference pages."""

from tests.project.reference_pages import FOLDER, PAGES, render

for name in PAGES:
    (FOLDER / name).write_text(render(name), encoding="utf-8")
