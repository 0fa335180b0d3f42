"""What a check and `--wait` say about a definition's templates."""

import itertools
import re

import pytest
import yaml

from as_code.controller import Controller
from as_code.pipeline import DIFFERS, MARKER, Pipeline, secret, token_environment, warnings
from lab.cluster import wait_for
from lab.templates import open_cluster, shell

WITH_SECRET = {
    "schemas": {"app/web/key": {"secret": True}},
    "values": {"app/web": {"port": 80, "key": secret("key")}},
}
NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def shared_pipeline():
    with open_cluster(1) as cluster:
        yield Pipeline(cluster)


@pytest.fixture
def file(cluster):
    return cluster.nodes[0].folder / f"etc/site{next(NUMBERS)}"


@pytest.fixture
def holder(pipeline, cluster):
    permit = {"to": "ci", "may": ["cluster_diff"], "paths": ["app"]}
    pipeline.apply({"users": {"ci": {"userid": 3200, "group": "exausers"}}, "permits": [permit]})
    return token_environment(cluster, "ci")


def site(file, text="{{ app.web.port }}", **more):
    template = {"reads": ["app/web"], "files": {str(file): {"text": text}}} | more
    return {"values": {"app/web": {"port": 80}}, "templates": {file.name: template}}


def test_a_check_finds_a_misspelt_variable_and_a_renamed_value(pipeline, file, holder):
    pipeline.apply(site(file), "--wait")
    for broken in (site(file, "{{ app.web.prot }}"), {"values": {"app/web": {"listen": 80}}}):
        for caller in (None, holder):
            said = warnings(pipeline.diff(broken, status=DIFFERS, environment=caller))
            assert "would fail" in said and file.name in said
            pipeline.diff(None, "--check-templates", status=1, environment=caller)
        assert pipeline.read("cluster_diff", definition=broken)["failing_templates"] == [file.name]
    assert pipeline.diff(site(file), "--check-templates") == ""


def test_a_good_change_passes_and_runs_no_command(pipeline, file, holder):
    touch = shell(f"touch {file}.ran")
    good = site(file, check=touch, reload=touch, verify=touch)
    for caller in (None, holder):
        said = pipeline.diff(good, "--check-templates", status=DIFFERS, environment=caller)
        assert warnings(said) == ""
    assert list(pipeline.read("cluster_diff", definition=good)) == ["changes"]
    assert list(file.parent.glob(f"*{file.name}*")) == []


def test_a_template_tells_a_check_nothing_about_a_secret(pipeline, file, holder):
    text = "{% if 'zqx' in app.web.key %}{{ app.web[app.web.key] }}{% endif %}"
    answers = set()
    for key in ("another", MARKER):
        pipeline.apply(WITH_SECRET, secrets={"key": key})
        answers.add(
            pipeline.diff(site(file, text) | WITH_SECRET, status=DIFFERS, environment=holder)
        )
    assert len(answers) == 1
    assert "would fail" in pipeline.diff(status=DIFFERS)


@pytest.mark.parametrize("use", ["", ".strip() + 'x'", " | b64decode", " | int"])
def test_a_missing_or_masked_secret_fails_no_good_template(pipeline, file, holder, use):
    good = site(file, "{{ app.web.key" + use + " }}") | WITH_SECRET
    for caller in (None, holder):
        pipeline.diff(good, "--check-templates", status=DIFFERS, environment=caller)
    pipeline.apply(WITH_SECRET, secrets={"key": "0000" if "int" in use else "YWJj"})
    pipeline.diff(good, "--check-templates", status=DIFFERS, environment=holder)
    pipeline.apply(good, "--wait")


def test_a_missing_secret_hides_no_misspelt_variable(pipeline, file, holder):
    broken = site(file, "{{ app.web.key }} {{ app.web.prot }}") | WITH_SECRET
    for caller in (None, holder):
        pipeline.diff(broken, "--check-templates", status=1, environment=caller)


@pytest.mark.long
@pytest.mark.parametrize("head", [{}, {"name": "web"}], ids=["unnamed", "named"])
def test_each_try_fails_until_the_rollout_has_worked(pipeline, cluster, file, head):
    definition = head | site(file, check=shell(f"test -e {file}.mended"))
    said = pipeline.apply(definition, "--wait", status=1)
    rollout = re.search(rf"rollout \S+ of the template {file.name}", said)[0]
    assert rollout in pipeline.apply(None, "--wait", status=1)
    assert rollout in pipeline.apply(head | {"values": definition["values"]}, "--wait", status=1)
    definition["values"]["app/unrelated"] = 1
    assert rollout in pipeline.apply(definition, "--wait", status=1)
    assert not file.exists()
    file.with_suffix(".mended").touch()
    cluster.output("template_apply", name=file.name)
    pipeline.apply(None, "--wait")
    assert file.read_text() == "80"


def test_the_failed_rollout_of_another_team_fails_no_wait(pipeline, file):
    pipeline.apply({"name": "web"} | site(file, check=shell("false")), "--wait", status=1)
    mail = {"name": "mail"} | site(file.with_name("mail"), "{{ app.mail.v1 }}", reads=["app/mail"])
    # So many paths lock all of `app`.
    mail["values"] = {"app/mail/v1": 1} | {f"app/mail{at}": at for at in range(1000)}
    pipeline.apply(mail, "--prune", "--wait")
    assert "nothing to change" in pipeline.apply(None, "--prune", "--wait")


@pytest.mark.parametrize(
    "spelling",
    [{"nodes": "role=web"}, {"nodes": ["role=web"], "batch": 1}],
    ids=["text", "default"],
)
def test_an_unchanged_template_without_a_node_fails_no_apply(pipeline, cluster, file, spelling):
    definition = site(file, **spelling)
    cluster.output("node_label", nid=11, set={"role": "web"})
    pipeline.apply(definition, "--wait")
    cluster.output("node_label", nid=11, delete=["role"])
    definition["values"]["app/unrelated"] = 1
    pipeline.apply(definition)
    assert pipeline.get("app/unrelated") == 1
    pipeline.apply(site(file, nodes="role=wbe"), status=1)
    assert "no node" in warnings(pipeline.diff({"values": {"app/web": 1}}, status=DIFFERS))


@pytest.mark.long
def test_a_wait_warns_of_a_file_that_has_gone(pipeline, file):
    pipeline.apply(site(file), "--wait")
    file.unlink()
    wait_for("the drift", lambda: pipeline.read("template_list")[0]["drift"], pause=0.5)
    assert "drift on node 11" in warnings(pipeline.apply(None, "--wait"))


@pytest.mark.long
def test_a_play_warns_in_a_check_and_fails_with_the_rollout(pipeline, file, tmp_path):
    def task(text, **keywords):
        arguments = {"definition": f"{{{{ lookup('file', '{text}') | from_yaml }}}}", "wait": True}
        return {"tiebeam.cluster.definition": arguments} | keywords

    failing = task("broken", ignore_errors=True)
    tasks = [task("broken", check_mode=True), failing, failing, task("good")]
    files = {"broken": site(file, "{{ app.web.prot }}"), "good": site(file)}
    files["site.yml"] = [{"hosts": "localhost", "gather_facts": False, "tasks": tasks}]
    for name, content in files.items():
        (tmp_path / name).write_text(yaml.safe_dump(content))
    controller = Controller(tmp_path, pipeline.environment)
    controller.copy_collection()
    _, check, first, second, last = controller.run("ansible-playbook", "site.yml").split("TASK [")
    assert "would fail" in check and "ignored=2" in last
    assert all(f"of the template {file.name} failed" in each for each in (first, second))
    assert file.read_text() == "80"
