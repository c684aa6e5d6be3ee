"""Check the rules of `make docs` without MkDocs: links stay inside the manual, anchors exist, and no page is hidden."""

from __future__ import annotations

import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
PAGES = sorted(DOCS.rglob("*.md"))


def prose(page: Path) -> str:
    return re.sub(r"^```.*?^```", "", page.read_text(), flags=re.DOTALL | re.MULTILINE)


def anchors(page: Path) -> set[str]:
    headings = re.findall(r"^#+ (.*)", prose(page), flags=re.MULTILINE)
    return {re.sub(r"[-\s]+", "-", re.sub(r"[^\w\s-]", "", heading).strip().lower()) for heading in headings}


def test_links_lead_to_existing_headings_inside_the_manual() -> None:
    broken = []
    for page in (*PAGES, *ROOT.glob("*.md"), *(ROOT / "src").rglob("*.md")):
        for path, anchor in re.findall(r"\]\((?![a-z]+:)([^)#\s]*)(?:#([^)\s]+))?\)", prose(page)):
            target = (page.parent / path).resolve() if path else page
            if page in PAGES and DOCS not in target.parents:
                broken.append(f"{page}: {path} is outside docs/; name it without a link")
            elif not target.exists():
                broken.append(f"{page}: there is no {path}")
            elif anchor and anchor not in anchors(target):
                broken.append(f"{page}: {target.name} has no heading #{anchor}")
    assert not broken, "\n".join(broken)


def test_every_page_is_in_the_navigation() -> None:
    listed = re.findall(r"\S+\.md$", (ROOT / "mkdocs.yml").read_text(), flags=re.MULTILINE)
    assert set(listed) == {page.relative_to(DOCS).as_posix() for page in PAGES}, "update `nav` in mkdocs.yml"
