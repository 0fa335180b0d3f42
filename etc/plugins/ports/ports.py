#!/usr/bin/python3
"""Assigns ports to services. Tiebeam's lock on app/ports keeps two calls from getting one port."""

import json
import os
import sys
from pathlib import Path
from typing import Any


def assign(service: str, config: dict[str, Any]) -> dict[str, Any]:
    assigned = config.get("assigned", {})
    if service in assigned:
        return {"output": assigned[service]}
    first = config.get("first", 30000)
    last = config.get("last", 30999)
    free = set(range(first, last + 1)) - set(assigned.values())
    if not free:
        return {"error": f"all ports from {first} to {last} are taken; raise app/ports/last"}
    return {"output": min(free), "merge": {"assigned": {service: min(free)}}}


def release(service: str, config: dict[str, Any]) -> dict[str, Any]:
    if service not in config.get("assigned", {}):
        return {"warnings": [f"{service} has no port"]}
    return {"merge": {"assigned": {service: None}}}


def main() -> None:
    call = json.load(sys.stdin)
    job = assign if call["name"] == "ports_assign" else release
    result = job(call["params"]["service"], call["config"])
    Path(os.environ["TIEBEAM_RESULT"]).write_text(json.dumps(result))


if __name__ == "__main__":
    main()
