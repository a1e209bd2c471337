"""The pages work where most people read them, in the repository. test_site.py checks the site."""

import re
import subprocess
from functools import cache
from itertools import pairwise
from urllib.parse import unquote, urlsplit

import pytest
from markdown_it import MarkdownIt

from tests.project.docs.pages import ROOT
from tests.surface.releases import RELEASES

PAGES = sorted(
    [*ROOT.glob("*.md"), *(page for folder in ("docs", "deploy", "examples") for page in (ROOT / folder).rglob("*.md"))]
)
ONLY_IN_RELEASED_DOCSTRINGS = {"docs/training/survivors.md#workers-that-stay", "docs/reference/undeclared-work.md"}
MARKDOWN = MarkdownIt("commonmark").enable("table")


def links(page):
    parts = [part for token in MARKDOWN.parse(page.read_text()) for part in token.children or ()]
    return [link for part in parts if (link := part.attrGet("href") or part.attrGet("src"))]


@cache
def anchors(source):
    """The anchors that GitHub and GitLab give the headings."""
    tokens = MARKDOWN.parse(source)
    headings = [text.content for tag, text in pairwise(tokens) if tag.type == "heading_open"]
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def is_broken(page, link):
    url = urlsplit(unquote(link))
    if url.scheme:
        return False
    target = page.parent / url.path if url.path else page
    return not target.exists() or (
        target.suffix == ".md" and url.fragment != "" and url.fragment not in anchors(target.read_text())
    )


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_links_lead_to_files_and_headings(page):
    broken = [link for link in links(page) if is_broken(page, link)]
    assert not broken, " ".join(broken)


def git(*arguments):
    return subprocess.check_output(["git", *arguments], cwd=ROOT, text=True).split()


@pytest.mark.parametrize("tree", [(), RELEASES[-1:]], ids=["today", "released"])
def test_messages_and_alerts_name_pages_and_headings_that_exist(tree):
    pattern, folders = r"docs/[a-z/-]+\.md(#[a-z0-9-]+)?", ("raftkv", "cli", "chaos", "jepsen_like", "deploy", "examples")
    named = set(git("grep", "-ohIE", pattern, *tree, "--", *folders)) - ONLY_IN_RELEASED_DOCSTRINGS
    assert named
    assert sorted(link for link in named if is_broken(ROOT / "README.md", link)) == []


def test_nothing_advises_to_install_raftkv_from_a_package_index():
    sources = [file for folder in ("raftkv", "cli", "chaos", "examples") for file in (ROOT / folder).rglob("*.py")]
    by_name = re.compile(r"""pip install ['"]?raftkv(?![-/\w])""")
    assert [str(file.relative_to(ROOT)) for file in [*PAGES, *sources] if by_name.search(file.read_text())] == []
