#!/usr/bin/env python3
"""Prints the licence texts of everything that is linked into one program, each text once."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

NOTICE = re.compile(r"(un)?licen[cs]e|copying|copyright|notice", re.IGNORECASE)


def cargo(*arguments: str) -> str:
    return subprocess.check_output(["cargo", *arguments, "--locked"], text=True)


def notices(folder: Path) -> list[Path]:
    """Crates that bundle C keep its licence further down."""
    found = (path for path in folder.rglob("*") if NOTICE.match(path.name))
    return sorted(path for path in found if path.is_file() and path.suffix != ".rs")


def notice_of_bare(crate: dict[str, Any]) -> str:
    """For a crate that names its licence and ships no text."""
    holders = ", ".join(crate["authors"]) or f"the authors of {crate['name']}"
    choices = re.split(r" OR |/", crate["license"])
    if "MIT" in choices:
        return f"Copyright (c) {holders}\n\n{Path('etc/debian/MIT').read_text()}"
    if "Apache-2.0" in choices:
        return Path("LICENSE").read_text()
    sys.exit(f"{crate['name']} ships no text of {crate['license']}; add one to etc/debian")


def main(program: str) -> None:
    tree = cargo("tree", "-p", program, "--edges=normal,no-proc-macro", "--prefix=none")
    linked = {" ".join(line.split()[:2]) for line in tree.splitlines()}
    metadata = json.loads(cargo("metadata", "--format-version=1", "--filter-platform=host-tuple"))
    texts = {Path("LICENSE").read_text(): ["Tiebeam"]}
    if program == "tiebeamd":
        texts[Path("daemon/front/console/lib/LICENSE").read_text()] = ["lit-html"]
    for crate in sorted(metadata["packages"], key=lambda one: (one["name"], one["version"])):
        name = f"{crate['name']} v{crate['version']}"
        if name in linked and crate["source"]:
            print(f"{name}: {crate['license']}")
            paths = notices(Path(crate["manifest_path"]).parent)
            shipped = [path.read_text("utf-8", "replace") for path in paths]
            for text in shipped or [notice_of_bare(crate)]:
                texts.setdefault(text, []).append(name)
    for text, names in texts.items():
        print(f"\n{'=' * 79}\n{', '.join(dict.fromkeys(names))}\n\n{text}")


if __name__ == "__main__":
    main(sys.argv[1])
