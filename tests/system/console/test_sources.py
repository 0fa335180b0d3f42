"""The console's files run as they are written, so no build checks them."""

import shutil
import subprocess
from pathlib import Path

SOURCES = Path(__file__).parents[3] / "daemon/front/console"


def own_files(folder, *suffixes):
    files = [file for file in folder.rglob("*") if file.suffix in suffixes]
    assert files
    return [file for file in files if file.parent.name != "lib"]


def assert_passes(folder, *argv):
    ended = subprocess.run(argv, cwd=folder, capture_output=True, text=True, timeout=200)
    assert ended.returncode == 0, ended.stdout + ended.stderr


def test_lit_html_and_its_licence_have_the_published_bytes(node_modules):
    for name in ("lit-html.js", "LICENSE"):
        published = (node_modules / "lit-html" / name).read_bytes()
        assert (SOURCES / "lib" / name).read_bytes() == published


def test_the_types_in_comments_hold_strictly(node_modules):
    copy = shutil.copytree(SOURCES, node_modules.parent / "console")
    (copy / "lib/lit-html.d.ts").write_text('export * from "lit-html";\n')
    checks = ["--checkJs", "--strict", "--noUnusedLocals", "--noUnusedParameters", "--skipLibCheck"]
    language = ["--allowJs", "--noEmit", "--target", "es2023", "--module", "preserve"]
    assert_passes(copy, node_modules / ".bin/tsc", *checks, *language, *own_files(copy, ".js"))


def test_the_sources_are_formatted(node_modules):
    """`npm install && npm run format` in this folder formats them."""
    options = ["--check", "--config", node_modules.parent / "package.json"]
    files = own_files(SOURCES, ".js", ".css", ".html")
    assert_passes(SOURCES, node_modules / ".bin/prettier", *options, *files)
