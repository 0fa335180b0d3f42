"""Prints the end of a run: the slowest tests, the costliest files, the groups, and each failure.

report.py RESULTS SECONDS WANTED-GROUP…
"""

import json
import os
import re
import shlex
import sys
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

from supervise import Outcome

CORE_BUDGET_S = 1400
SLOWEST = 20
MESSAGE_LINES = 12
MESSAGE_COLUMNS = 400
# With one thread, the output of a test's child processes stands between its name and its result.
RUST_RESULT = re.compile(
    r"^test ([^\n]+?)(?: - should panic)? \.\.\. (?!ignored)(?:.*?\n)??"
    r"(ok|FAILED)(?: <([\d.]+)s>)?$",
    re.MULTILINE | re.DOTALL,
)
# A failure may depend on these variables, so the command that repeats it has them.
VARIABLES = ("TIEBEAM_TESTS", "TIEBEAM_PROFILE", "TIEBEAM_SEED")
NEW_SEED_GROUPS = ("long-system", "simulation", "new-seeds", "failover")


@dataclass
class Test:
    group: str
    name: str
    seconds: float
    failure: str | None = None
    skip_reason: str | None = None


def rust_tests(group: str, log: str) -> Iterator[Test]:
    for name, result, seconds in RUST_RESULT.findall(log):
        test = Test(group, name, float(seconds or 0))
        if result == "FAILED":
            output = log.partition(f"---- {name} stdout ----\n")[2]
            output = re.split(r"^(?:---- |failures:|stack backtrace:)", output, flags=re.MULTILINE)[
                0
            ]
            test.failure = output[max(output.find("panicked at"), 0) :]
        yield test


def python_tests(group: str, junit: Path) -> Iterator[Test]:
    for case in ElementTree.parse(junit).iter("testcase"):
        name = case.attrib.get("name", "")
        module = case.get("classname") or name
        path = module.replace(".", "/") + ".py"
        # A file that cannot be imported has no test's name.
        test = Test(
            group,
            path if module == name else f"{path}::{name}",
            float(case.attrib["time"]),
        )
        for child in case:
            if child.tag in ("failure", "error"):
                test.failure = test.failure or child.get("message", "")
            elif child.tag == "skipped":
                test.skip_reason = child.get("message", "")
        yield test


def read_log(results: Path, group: str) -> str:
    return (results / f"{group}.log").read_text(errors="replace")


def read_tests(results: Path, group: str) -> Iterator[Test]:
    junit = results / f"{group}.xml"
    if junit.exists():
        return python_tests(group, junit)
    return rust_tests(group, read_log(results, group))


def print_costliest_files(results: Path) -> None:
    seconds: Counter[str] = Counter()
    for log in results.glob("*.cpu"):
        for line in log.read_text().splitlines():
            spent, file = line.split(maxsplit=1)
            seconds[f"{file} ({log.stem})"] += round(float(spent))
    if seconds:
        print("\ncostliest files, without detached servers")
    for name, total in seconds.most_common(SLOWEST):
        print(f"{total:6} CPU s  {name}")


def print_table(outcomes: list[Outcome], tests: list[Test]) -> None:
    print("\ngroup          | result | tests | seconds | CPU seconds")
    for outcome in outcomes:
        count = sum(test.group == outcome.group for test in tests)
        result = "passed" if outcome.passed else "FAILED"
        times = f"{outcome.seconds:7.0f} | {outcome.cpu_seconds:11.0f}"
        print(f"{outcome.group:14} | {result} | {count or '':5} | {times}")


def print_budget(outcomes: list[Outcome]) -> None:
    """Only for a run with the whole core. Installing and building are no tests."""
    core = set(os.environ.get("TIEBEAM_CORE", "").split())
    if core and core <= {outcome.group for outcome in outcomes}:
        spent = sum(outcome.cpu_seconds for outcome in outcomes if outcome.group in core)
        print(f"the core's tests: {spent:.0f} CPU seconds, of a budget of {CORE_BUDGET_S}")


def print_failure(group: str, test: str | None, lines: list[str]) -> None:
    print(f"\nFAILED {test or group}")
    for line in lines[:MESSAGE_LINES]:
        print(f"    {line[:MESSAGE_COLUMNS]}")
    names = [*VARIABLES, "TIEBEAM_NEW_SEED"] if group in NEW_SEED_GROUPS else VARIABLES
    command = [f"{name}={os.environ[name]}" for name in names if os.environ.get(name)]
    command += ["tests/prepare"] if group == "prepare" else ["tests/run", group]
    command += ["--", test] if test else []
    print(f"  repeat: {shlex.join(command)}")


def print_failures(results: Path, outcome: Outcome, tests: list[Test]) -> int:
    """Returns their number. A group that fails outside a test counts as one."""
    group = outcome.group
    failures: dict[str | None, list[str]] = {
        test.name: test.failure.strip().splitlines()
        for test in tests
        if test.group == group and test.failure is not None
    }
    if outcome.problems or not failures:
        failures[None] = outcome.problems or read_log(results, group).splitlines()[-MESSAGE_LINES:]
    for name, lines in failures.items():
        print_failure(group, name, lines)
    if (results / group).exists():
        print(f"  logs and job files: {os.path.relpath(results / group)}")
    return len(failures)


def main() -> int:
    results = Path(sys.argv[1])
    files = sorted(results.glob("*.json"), key=os.path.getmtime)
    outcomes = [Outcome(**json.loads(file.read_text())) for file in files]
    tests = [test for outcome in outcomes for test in read_tests(results, outcome.group)]
    ran = [test for test in tests if test.skip_reason is None]

    if ran:
        print("\nslowest tests")
    for test in sorted(ran, key=lambda test: -test.seconds)[:SLOWEST]:
        print(f"{test.seconds:6.0f} s  {test.name}")
    print_costliest_files(results)
    print_table(outcomes, ran)
    cpu_seconds = sum(outcome.cpu_seconds for outcome in outcomes)
    peak_gb = max((outcome.peak_bytes for outcome in outcomes), default=0) / 1e9
    print(f"in all: {sys.argv[2]} s, {cpu_seconds:.0f} CPU seconds, {peak_gb:.1f} GB of test data")
    print_budget(outcomes)

    not_run = {test.skip_reason for test in tests if test.skip_reason is not None}
    not_run.update(Path(os.environ["TIEBEAM_NOT_RUN"]).read_text().splitlines())
    missing = [group for group in sys.argv[3:] if not (results / f"{group}.json").exists()]
    if missing:
        not_run.add(f"the groups {' '.join(missing)}")
    if os.environ.get("TIEBEAM_ONLY") and not tests:
        missing.append(os.environ["TIEBEAM_ONLY"])
        not_run.add(f"{missing[-1]}: give the test's whole name")
    for reason in sorted(not_run):
        print(f"not run: {reason}")

    failed = sum(print_failures(results, each, tests) for each in outcomes if not each.passed)
    print(f"\n{sum(test.failure is None for test in ran)} passed, {failed} failed")
    return 1 if failed or missing else 0


if __name__ == "__main__":
    sys.exit(main())
