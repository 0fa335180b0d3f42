"""The Python client's types, held against a real cluster, and its examples."""

import keyword
import os
import re
import sys
import types
import typing

import pytest
import tiebeam
from tiebeam import outputs

from lab.cluster import QUICK_ELECTIONS, need, wait_for
from lab.examples import run_examples
from lab.folders import CHECKOUT
from lab.neighbour import printed_by
from lab.records import wait_for_record

PACKAGE = CHECKOUT / "client/python"
SOURCES = str(PACKAGE / "src")
STUB = PACKAGE / "src/tiebeam/_builtin_jobs.pyi"
OUTPUTS = dict(re.findall(r"def (\w+)\([^)]*\) -> Result\[(.*)\]:", STUB.read_text()))
PARAMETERS = {
    "file_list": {"path": "site"},
    "token_create": {"name": "new"},
    "user_info": {"username": "admin"},
}


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    cluster = make_module_cluster()
    cluster.output("bucket_add", bucket_name="site", public=True)
    cluster.client.upload(b"x", "site/a")
    cluster.output("token_create", name="for-ever", ttl_s=0)
    for name in ["active", "paused"]:
        cluster.output("schedule_add", name=name, cron="@yearly", job="node_list")
    wait_for_record(cluster, cluster.exec("schedule_pause", name="paused").job_id)
    return cluster


def test_the_stub_is_fresh(cluster):
    variables = cluster.cli_environment() | {"PYTHONPATH": SOURCES}
    fresh = printed_by(sys.executable, PACKAGE / "generate-jobs", env=variables)
    if os.environ.get("UPDATE_GOLDEN"):
        STUB.write_text(fresh)
    assert fresh.splitlines() == STUB.read_text().splitlines(), "UPDATE_GOLDEN=1 rewrites it"


@pytest.mark.long
def test_mypy_accepts_every_declared_example_and_no_misspelling(cluster, tmp_path):
    # With `--strict`, an `ignore` without its error is an error.
    lines = ["import tiebeam", "jobs = tiebeam.Client().jobs"]
    lines.append("jobs.user_craete()  # type: ignore[attr-defined]")
    for job in cluster.client.job_list():
        for example in cluster.client.job_desc(job).examples or [{}]:
            given = "".join(
                f"{name}{'_' * keyword.iskeyword(name)}={value!r}, "
                for name, value in example.items()
            )
            lines.append(f"jobs.{job}({given})")
            lines.append(f"jobs.{job}({given}usernam='x')  # type: ignore")
    (tmp_path / "calls.py").write_text("\n".join(lines))
    mypy = [need("mypy"), "--strict", "--pretty", "--follow-imports=silent", "calls.py"]
    printed_by(*mypy, cwd=tmp_path, env={"MYPYPATH": SOURCES}, timeout=600)


def misfits(value, wanted, path=""):
    """The places where a value does not have its type. A daemon may add keys."""
    origin, inner = typing.get_origin(wanted), typing.get_args(wanted)
    if typing.is_typeddict(wanted):
        yield from (f"{path}/{key} is absent" for key in wanted.__required_keys__ - value.keys())
        for key, hint in typing.get_type_hints(wanted).items():
            if key in value:
                yield from misfits(value[key], hint, f"{path}/{key}")
    elif origin is types.UnionType:
        if all(list(misfits(value, one)) for one in inner):
            yield f"{path} is {value!r}"
    elif wanted is not typing.Any and type(value) is not (origin or wanted):
        yield f"{path} is {value!r}"
    elif inner:
        for item in value.values() if origin is dict else value:
            yield from misfits(item, inner[-1], f"{path}/*")


@pytest.mark.parametrize("job", [job for job in OUTPUTS if "outputs." in OUTPUTS[job]])
def test_an_output_has_its_type(cluster, job):
    output = cluster.output(job, PARAMETERS.get(job))
    assert output
    assert set(misfits(output, eval(OUTPUTS[job], {"outputs": outputs}))) == set(), output


def test_the_records_of_the_history_have_their_types(cluster):
    client = cluster.client
    with pytest.raises(tiebeam.LoginFailed):
        cluster.connect("nobody").job_list()
    with pytest.raises(tiebeam.Forbidden):
        cluster.user("idle", "exausers").jobs.user_delete(username="admin")
    wait_for_record(cluster, cluster.exec("user_delete", username="nobody").job_id)
    cluster.start("config_wait", revision=1_000_000, timeout_s=60)
    kinds = {"login", "login_failed", "denied"}
    wait_for("access records", lambda: kinds <= {it["audit"] for it in client.access_history()})
    for filters in [{}, {"details": True}, {"text": "admin"}]:
        jobs, access = list(client.job_history(**filters)), list(client.access_history(**filters))
        assert set(misfits(jobs, list[tiebeam.JobSummary])) == set()
        assert set(misfits(access, list[tiebeam.AccessRecord])) == set()


def test_files_pass_through_the_local_socket(cluster, tmp_path):
    script = "import tiebeam; c = tiebeam.Client(); c.upload(b'local', 'site/a b')\n"
    script += "c.download('site/a b', '/dev/stdout')"
    variables = {"HOME": tmp_path, "TIEBEAM_SOCKET": cluster.nodes[0].socket, "PYTHONPATH": SOURCES}
    assert printed_by(sys.executable, "-c", script, env=variables) == "local"


@pytest.mark.long
def test_the_examples_survive_the_death_of_the_master(make_cluster):
    run_examples(
        make_cluster(3, settings=QUICK_ELECTIONS),
        lambda name: [sys.executable, PACKAGE / f"examples/{name}.py"],
        PYTHONPATH=SOURCES,
    )
