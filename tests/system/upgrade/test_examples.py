"""The tested examples of the last release's manual and clients work with this build.

An example that fails, or prints something else, belongs in `BREAKS` with its upgrade step.

Left out are the pages' blocks that only run with Debian packages, Patroni or 200 servers.
"""

import collections
import contextlib
import json
import os
import re
import shutil
import subprocess
import sys

import pytest

from lab.cluster import PATIENCE, QUICK_ELECTIONS, lacking, need
from lab.demo import open_demo
from lab.examples import run_examples
from lab.folders import CHECKOUT, TARGET
from lab.neighbour import printed_by
from lab.pages import BLOCK, steps

pytestmark = [pytest.mark.long, pytest.mark.released, pytest.mark.timeout(3600)]

# For each source below, the examples that this build breaks, each with words of its upgrade step in
# the changelog's newest section. A failure prints the entry to add. A release empties this map.
#
#     "tutorial": {"tiebeam config undo 11.35 --yes": "Scripts that undo a change must …"},
BREAKS = {
    source: {"the whole test": "Expect an id that the master has picked"}
    for source in ("api", "api-json-rpc")
}

# Each command of these pages is an example.
DEMO_PAGES = ["acts", "adding-a-job", "change-control", "command-line", "configuration"]
DEMO_PAGES += ["databases", "devices", "feeds", "files", "firmware", "forensics", "move-a-service"]
DEMO_PAGES += ["environments", "running-databases", "services", "tutorial"]
# These run a page's blocks in a setting that they build for them, so they come from the release
# too. They stop at the first failure, so each is one example, with this name.
WHOLE = "the whole test"
SYSTEM_TESTS = {
    "README-script": "manual/test_demo.py::test_the_history_page_and_the_script_of_the_readme",
    "tutorial-script": "manual/test_demo.py::test_the_script_of_the_tutorial_uses_a_stored_login",
    "access-permit": "values/test_team.py::test_from_a_dotenv_file_to_an_undone_password",
    "acts-nhc": "firmware/fleet/slurm/test_back_in_slurm.py"
    "::test_the_manuals_recipe_for_nhc_stops_at_the_first_bad_machine",
    "acts-values": "devices/test_program_values.py::test_the_manuals_version_keeps_its_zero",
    "ansible": "as_code/test_ansible.py::test_the_play_of_the_readme_changes_things_only_once",
    "as-code": "as_code/test_round_trips.py::test_the_first_section_of_the_manual",
    "databases-jdbc": "databases/test_client_examples.py::test_jdbc_finds_the_primary",
    "databases-proxies": "databases/test_client_examples.py::test_pgbouncer_follows_haproxy",
    "environments-loop": "values/test_follow.py"
    "::test_the_loop_of_the_manual_and_its_like_in_asyncio",
    "jinja": "services/test_templates.py::test_the_manual_resolves_the_variables_of_a_role",
    "operating-proxy": "network/test_manuals_proxy.py::test_a_large_file_and_a_websocket_pass",
    "render": "services/test_render_manual.py::test_a_change_is_served",
    "rotation": "rotation/test_stolen.py::test_after_the_procedure_the_stolen_copies_open_nothing",
    "runbooks": "plugins/test_runbook.py::test_a_colleague_resumes_a_failed_run",
    "troubleshooting-deaths": "operating/test_crash_loops.py"
    "::test_the_manual_ends_the_deaths_that_a_schedule_causes[1]",
}
# These tests of this checkout's `tests/e2e` read the pages in TIEBEAM_MANUAL. Each is one example.
RUST_TESTS = {
    "README-tour": "readme::readme_dev_command_demonstrates_a_failover",
    "tutorial-node": "readme::readme_manual_setup_serves_the_python_example",
    "api": "transcripts::api_manual_examples_replay",
    "api-json-rpc": "transcripts::json_rpc_transcript_replays",
    "api-rest": "transcripts::rest_transcript_replays",
    "machines-operating": "manual::the_commands_of_the_operating_page_succeed",
    "machines-troubleshooting": "manual::the_commands_of_the_troubleshooting_page_succeed",
    "machines-security": "manual::the_commands_of_the_security_and_monitoring_pages_succeed",
    "machines-proxies": "manual::the_commands_of_the_proxies_page_succeed",
    "machines-disaster": "manual::disaster::a_site_comes_back_from_its_backups_alone",
}
# Each program of a client is an example, but these three run together.
TOGETHER = ("follow_values", "search_history", "survive_failover")
SOURCES = [*DEMO_PAGES, *SYSTEM_TESTS, *RUST_TESTS, "python", "rust"]
# The arguments of the group `build`, after which cargo has nothing to do.
BUILD = "build --workspace --locked --profile quick --features tiebeamd/crash-points --bins --tests"
LIMIT_S = 3000


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    """The files of the last release, but with this checkout's Python client and Ansible plugins."""
    runner = (CHECKOUT / "tests/runner/group").read_text()
    commit = re.search(r"build_release TIEBEAM_OLDER (\w+)", runner)[1]
    folder = tmp_path_factory.mktemp("release")
    printed_by("git", "archive", "-o", folder / "all.tar", commit, cwd=CHECKOUT)
    printed_by("tar", "-xf", "all.tar", cwd=folder)
    for name in ("client/python/src", "client/ansible/plugins"):
        shutil.rmtree(folder / name)
        shutil.copytree(CHECKOUT / name, folder / name)
    return folder


@pytest.fixture(scope="module")
def artifacts():
    """Cargo's descriptions of the files in the tests' build."""
    variables = {"RUSTC_WRAPPER": CHECKOUT / "tests/rustc-wrapper"} | os.environ
    argv = [need("cargo"), *BUILD.split(), "--message-format=json-render-diagnostics"]
    printed = printed_by(*argv, cwd=CHECKOUT, env=variables, timeout=LIMIT_S)
    return [it for it in map(json.loads, printed.splitlines()) if "target" in it]


def judge(source, failures):
    """`failures` has a description for each example that has failed, and None for the others."""
    failed = {example for example, failure in failures.items() if failure}
    listed = set(BREAKS.get(source, {}))
    complaints = [
        f"{failures[example]}\nMend that, or add to BREAKS[{source!r}]: {example!r}: UPGRADE_STEP"
        for example in failures
        if example in failed - listed
    ]
    complaints += [f"BREAKS lists {example!r}, which does not fail" for example in listed - failed]
    if complaints:
        pytest.fail("\n\n".join(complaints), pytrace=False)


def run(*argv, timeout=LIMIT_S, **options):
    """The `CompletedProcess`, with both outputs in `stdout`."""
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    return subprocess.run(argv, errors="replace", timeout=timeout, **streams, **options)


def failure_of(ended):
    return f"{ended.stdout}It ended with {ended.returncode}." if ended.returncode else None


def readme_programs(client, language):
    blocks = re.findall(
        rf"^```{language}\n(.*?)^```", (client / "README.md").read_text(), re.S | re.M
    )
    assert blocks
    return {f"readme_{number}": block for number, block in enumerate(blocks, 1)}


def run_programs(cluster, commands, **variables):
    """Runs a client's programs on a new cluster. `commands` has the argv for each name."""
    failures = {}
    if all(name in commands for name in TOGETHER):
        try:
            run_examples(cluster, commands.get, **variables)
        except AssertionError as error:
            failures[", ".join(TOGETHER)] = str(error)
    for node in cluster.nodes:
        if not node.running:
            node.start()
    options = {"cwd": cluster.folder, "env": cluster.cli_environment() | variables}
    for name, argv in commands.items():
        if name not in TOGETHER:
            failures[name] = failure_of(run(*argv, timeout=PATIENCE, **options))
    return failures


def test_each_break_has_its_upgrade_step():
    newest = " ".join((CHECKOUT / "CHANGELOG.md").read_text().split("\n## ")[1].split())
    assert len(set(SOURCES)) == len(SOURCES)
    for source, examples in BREAKS.items():
        assert source in SOURCES
        for example, step in examples.items():
            assert step.strip() and step in newest, f"the changelog lacks the step for {example}"


def test_no_page_with_the_demo_is_left_out(release):
    pages = (release / "daemon/docs").glob("*.md")
    assert {page.stem for page in pages if BLOCK.search(page.read_text())} == set(DEMO_PAGES)


@pytest.mark.parametrize("page", DEMO_PAGES)
def test_a_page_shows_what_the_demo_prints(release, tmp_path, page):
    failures, times = {}, collections.Counter()
    with open_demo(tmp_path) as demo:
        if "there is no database" in demo.banner:
            lacking("PostgreSQL")
        demo.name_first_node()
        with demo.beside_etcd() if page == "move-a-service" else contextlib.nullcontext():
            for step, difference in demo.compare(steps(page, release)):
                times[step.command] += 1
                again = f" #{times[step.command]}" if times[step.command] > 1 else ""
                failures[step.command + again] = difference
    judge(page, failures)


@pytest.mark.parametrize("source", SYSTEM_TESTS)
def test_a_system_test_runs_the_blocks_of_a_page(release, tmp_path_factory, source):
    variables = {name: it for name, it in os.environ.items() if not name.startswith("PYTEST_")}
    variables |= {"CARGO_TARGET_DIR": TARGET, "TIEBEAM_BYTECODE": release / "bytecode"}
    argv = [sys.executable, "-m", "pytest", "-q", "-m", "", SYSTEM_TESTS[source]]
    argv += ["--basetemp", tmp_path_factory.mktemp("t")]
    ended = run(*argv, cwd=release / "tests/system", env=variables)
    assert ended.returncode in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED), ended.stdout
    if skipped := re.search(r"^SKIPPED .*", ended.stdout, re.M):
        pytest.skip(skipped[0])
    judge(source, {WHOLE: failure_of(ended)})


@pytest.mark.parametrize("source", RUST_TESTS)
def test_a_rust_test_runs_the_blocks_of_a_page(release, artifacts, tmp_path_factory, source):
    (suites,) = (it["executable"] for it in artifacts if it["target"]["name"] == "all")
    # These tests run the programs that were built with them.
    variables = {name: it for name, it in os.environ.items() if name != "TIEBEAM_BIN_DIR"}
    # A test that fails keeps its node's folder, and a listed break always fails.
    variables |= {"TIEBEAM_MANUAL": release, "TMPDIR": tmp_path_factory.mktemp("t")}
    argv = [suites, "--exact", "--nocapture", f"e2e::{RUST_TESTS[source]}"]
    ended = run(*argv, cwd=CHECKOUT / "tests", env=variables)
    assert "running 1 test\n" in ended.stdout, ended.stdout
    if skipped := re.search(r"not run: .*", ended.stdout):
        pytest.skip(skipped[0])
    judge(source, {WHOLE: failure_of(ended)})


def test_the_python_clients_examples_run(release, make_cluster):
    client = release / "client/python"
    programs = readme_programs(client, "python")
    programs |= {file.stem: file.read_text() for file in client.glob("examples/*.py")}
    assert set(TOGETHER) < set(programs)
    commands = {name: [sys.executable, "-c", text] for name, text in programs.items()}
    cluster = make_cluster(3, settings=QUICK_ELECTIONS)
    judge("python", run_programs(cluster, commands, PYTHONPATH=str(client / "src")))


def library(artifacts, name):
    # Build scripts and macros have copies of their own, which are not optimised.
    copies = [it for it in artifacts if it["target"]["name"] == name and not it["executable"]]
    built = max(copies, key=lambda it: it["profile"]["opt_level"])
    (file,) = (file for file in built["filenames"] if file.endswith(".rlib"))
    return file


def test_the_rust_clients_examples_compile_and_run(release, artifacts, make_cluster, tmp_path):
    """A project of its own would choose other features, and so build the libraries again."""
    client = release / "client"
    programs = readme_programs(client, "rust")
    programs |= {file.stem: file.read_text() for file in client.glob("examples/*.rs")}
    assert set(TOGETHER) < set(programs)
    rustc = [need("rustc"), "--edition=2024", f"-Ldependency={TARGET}/quick/deps"]
    rustc += [f"--extern={name}={library(artifacts, name)}" for name in ("tiebeam", "serde")]
    failures = {}
    for name, text in programs.items():
        file = tmp_path / f"{name}.rs"
        file.write_text(text)
        # The checkout names the toolchain.
        failures[name] = failure_of(run(*rustc, "--out-dir", tmp_path, file, cwd=CHECKOUT))
    commands = {name: [tmp_path / name] for name in programs if not failures[name]}
    judge("rust", failures | run_programs(make_cluster(3, settings=QUICK_ELECTIONS), commands))
