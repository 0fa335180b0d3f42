"""The command line pastes the files that a `source` includes."""

import json

import pytest

from as_code.controller import Controller
from lab.templates import open_cluster

PARTS = {
    "templates/a": "a\n",
    "templates/block": "{% if true %}\nb\n{% endif %}\n",
    "templates/brace": "{\n",
    "templates/dashes": "{{- 1 -}}\n",
    "templates/empty": "",
    "templates/item": "<{{ n }}>\n\n",
    "templates/padded": "\n p \n",
    "templates/sets": "{% set n = 2 %}{{ n }}",
    "templates/sub/a": "beside the part",
    "templates/sub/outer": "({% include 'a' %})\n",
    "a": "beside the YAML file",
    "top": "t",
}
CASES = {
    "lines": ("1\n{% include 'a' %}\n2{% include 'empty' %}\n\n{% include 'a' %}\n", "1\na2\na\n"),
    "nested": ('{% include "sub/outer" with context %}', "(a)"),
    "search": ("{% include 'top' %}{% include './templates/a' %}", "ta"),
    "loop": ("{% for n in [1, 2] %}\n{% include 'item' %}\n{% endfor %}\n", "<1>\n<2>\n"),
    "outer_dashes": ("1 \n{%- include 'padded' -%}\n 2", "1\n p 2"),
    "inner_dashes": ("a {% include 'dashes' %} b", "a 1 b"),
    "plus": ("{% include 'a' +%}\n2", "a\n2"),
    "scope": ("{% set n = 1 %}{% include 'sets' %}{{ n }}", "21"),
    "brace": ("{% include 'brace' %}}", "{}"),
    "trimmed": ("1{% include 'block' %}\n2", "1b\n2"),
    "untrimmed": ("#jinja2: trim_blocks: False\n1{% include 'block' %}\n2", "1\nb\n\n2"),
    "stripped": ("#jinja2: lstrip_blocks: True\n1\n  {% include 'a' %}\n2", "1\na2"),
    "comment": ("1{# {% include 'absent' %} #}", "1"),
    "raw": ("{% raw %}{% include 'a' %}{% endraw %}{% include 'a' %}", "{% include 'a' %}a"),
    "string": ("{{ \"{% include 'a' %}\" }}", "{% include 'a' %}"),
}
EXPECTED = {name: expected for name, (_, expected) in CASES.items()}


@pytest.fixture(scope="module")
def cluster():
    with open_cluster(1) as cluster:
        yield cluster


@pytest.fixture
def role(tmp_path):
    folder = tmp_path / "role"
    (folder / "templates/sub").mkdir(parents=True)
    sources = {f"templates/{name}.j2": text for name, (text, _) in CASES.items()}
    for path, text in (PARTS | sources).items():
        (folder / path).write_text(text)
    return folder


def files(site, names):
    return {f"{site.base}.{name}": {"source": f"templates/{name}.j2"} for name in names}


def set_template(site, role, names):
    path = role / "template.yaml"
    path.write_text(json.dumps({"name": site.name, "files": files(site, names)}))
    return site.cluster.cli("template", "set", path, "--wait", check=False)


def apply_definition(site, role, names):
    path = role / "definition.yaml"
    path.write_text(json.dumps({"templates": {site.name: {"files": files(site, names)}}}))
    return site.cluster.cli("cluster", "apply", path, "--yes", "--wait", check=False)


@pytest.mark.long
def test_ansible_writes_the_expected_texts(role):
    task = {"template": {"src": "{{ item }}.j2", "dest": "{{ item }}.out"}, "loop": list(CASES)}
    play = {"hosts": "localhost", "gather_facts": False, "tasks": [task]}
    (role / "play.yaml").write_text(json.dumps([play]))
    Controller(role, {"ANSIBLE_PIPELINING": "true"}).run("ansible-playbook", "play.yaml")
    assert {name: (role / f"{name}.out").read_text() for name in CASES} == EXPECTED


@pytest.mark.parametrize("store", [set_template, apply_definition])
def test_includes_give_the_bytes_of_ansible(site, role, store):
    ended = store(site, role, CASES)
    assert ended.returncode == 0, ended.stderr
    assert {name: site.text(ending=name) for name in CASES} == EXPECTED


@pytest.mark.parametrize(
    ("name", "words"),
    [("'absent.j2'", ["absent.j2"]), ("'nested.j2'", ["itself"]), ("variable", ["fixed name"])],
    ids=["missing", "cycle", "variable"],
)
def test_an_include_that_cannot_be_pasted_is_an_error(site, role, name, words):
    (role / "templates/a").write_text(f"{{% include {name} %}}")
    ended = set_template(site, role, ["nested"])
    assert ended.returncode > 0 and all(word in ended.stderr for word in words), ended.stderr
    assert not site.cluster.output("template_list")


@pytest.mark.parametrize("name", ["../../private", "../private", "link", "{private}"])
def test_a_definition_includes_nothing_from_outside_its_directory(site, role, name):
    private = role.with_name("private")
    private.write_text("marker")
    (role / "templates/link").symlink_to(private)
    (role / "templates/a").write_text(f"{{% include '{name.format(private=private)}' %}}")
    ended = apply_definition(site, role, ["nested"])
    assert ended.returncode > 0 and "below" in ended.stderr, ended.stderr
    assert "marker" not in ended.stdout + ended.stderr
    assert not site.cluster.output("template_list")
