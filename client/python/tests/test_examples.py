"""Runs the README's session and the examples, against the stand-in cluster."""

from __future__ import annotations

import re
import runpy
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

import tiebeam
from stub import Cluster

FOLDER = Path(__file__).parent.parent
README = (FOLDER / "README.md").read_text(encoding="utf-8")
SESSIONS = re.findall(r"^```python\n(.*?)^```", README, re.MULTILINE | re.DOTALL)
# The system tests run these against a real cluster.
LIVE = {"follow_values", "search_history", "survive_failover"}
EXAMPLES = sorted(path for path in FOLDER.glob("examples/*.py") if path.stem not in LIVE)


def test_there_is_something_to_run() -> None:
    assert len(SESSIONS) == 2
    assert len(EXAMPLES) >= 2


@pytest.mark.usefixtures("environment")
@pytest.mark.parametrize("text", SESSIONS, ids=["sync", "async"])
def test_a_session(text: str) -> None:
    exec(compile(text, "README.md", "exec"), {"__name__": "__main__"})  # noqa: S102


@pytest.mark.usefixtures("environment")
@pytest.mark.parametrize("example", EXAMPLES, ids=lambda path: path.stem)
def test_an_example(example: Path, cluster: Cluster) -> None:
    runpy.run_path(str(example), run_name="__main__")
    assert cluster.ran


@pytest.mark.usefixtures("environment")
def test_a_change_with_care_overwrites_nobody(cluster: Cluster) -> None:
    example = runpy.run_path(str(FOLDER / "examples" / "change_with_care.py"))
    path, read = example["PATH"], cluster.job_config_get

    def meanwhile(params: Mapping[str, Any]) -> Any:
        value = read(params)
        cluster.job_config_get = read  # type: ignore[method-assign]
        cluster._commit(path, 5)
        return value

    with tiebeam.Client.from_environment() as client:
        client.config_set(path, 1)
        client.exec("user_create", {"username": "alice"})
        cluster.job_config_get = meanwhile  # type: ignore[method-assign]
        example["raise_by_one"](client)
        assert client.config_get(path) == 6
