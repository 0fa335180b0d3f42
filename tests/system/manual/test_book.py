"""The manual as a site, built by mdBook."""

import contextlib
import html
import os
import re
import subprocess
from pathlib import Path
from urllib.parse import unquote, urlsplit

import pytest
from playwright.sync_api import expect

from lab.browser import launcher
from lab.neighbour import prepared

ROOT = Path(__file__).parents[3]

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def book(tmp_path_factory):
    subprocess.run([ROOT / "tests/prepare", "mdbook"], check=True, timeout=600)
    path = f"{prepared('mdbook')}/env/bin:{os.environ['PATH']}"
    out = tmp_path_factory.mktemp("book") / "site"
    build = [ROOT / "etc/book/build", out]
    subprocess.run(build, env=os.environ | {"PATH": path}, check=True, timeout=120)
    return out


def test_the_site_has_every_page_and_every_link_resolves(book):
    names = [page.stem for page in (ROOT / "daemon/docs").glob("*.md") if page.stem != "SUMMARY"]
    pages = {f"{name}.html": (book / f"{name}.html").read_text() for name in names}
    links = [
        (name, urlsplit(html.unescape(url)))
        for name, text in pages.items()
        for url in re.findall(r'<\w+ [^>]*?\b(?:href|src)="([^"]*)"', text)
    ]

    def resolves(page, anchor):
        return f'id="{anchor}"' in pages.get(page, "") if anchor else (book / page).is_file()

    broken = [
        f"{name}: {url.geturl()}"
        for name, url in links
        if not url.scheme and not resolves(url.path or name, unquote(url.fragment))
    ]
    print(f"{len(pages)} pages, {len(links)} links, {len(broken)} broken")
    assert links
    assert broken == []


def test_the_site_draws_its_diagrams_and_finds_a_word(book):
    with launcher() as launch, contextlib.closing(launch()) as browser:
        page = browser.new_page()
        page.goto((book / "concepts.html").as_uri())
        expect(page.locator(".mermaid svg")).to_have_count(3)
        expect(page.locator("main")).not_to_contain_text("Syntax error")
        if folder := os.environ.get("TIEBEAM_SCREENSHOTS"):
            page.screenshot(path=Path(folder, "concepts.png"))
        page.goto(f"{page.url}?search=watcher")
        expect(page.locator("[id$=searchresults] a[href^=render]").first).to_be_visible()
