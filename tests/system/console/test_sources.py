"""The library that the console ships."""

from pathlib import Path

SOURCES = Path(__file__).parents[3] / "daemon/front/console"


def test_lit_html_and_its_licence_have_the_published_bytes(node_modules):
    for name in ("lit-html.js", "LICENSE"):
        published = (node_modules / "lit-html" / name).read_bytes()
        assert (SOURCES / "lib" / name).read_bytes() == published
