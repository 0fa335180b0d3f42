"""The collection's plug-ins under `ansible-playbook`. `install/test_role.py` has its role."""

import json
import re

import pytest
import yaml

from as_code.controller import COLLECTION, Controller, changed, readme_blocks
from as_code.pipeline import MARKER, secret

TEXT = "{{ 6 * 7 }}"
DEFINITION = {
    "schemas": {"app/shop": {"properties": {"password": {"secret": True}}}},
    "values": {"app/shop": {"port": 8080, "password": secret("shop"), "text": TEXT}},
    "users": {"deploy": {"userid": 3100, "group": "exausers"}},
    "permits": [{"to": "deploy", "may": ["config_get"], "paths": ["app/shop"]}],
}
LABELS = {"rack": "r1", "ansible_connection": "winrm", "note": TEXT}
DEVICES = {
    "n1": {"address": "n1.invalid", "groups": ["gpu", "big"], "labels": LABELS},
    "n2": {"address": "[::1]:2222"},
}
READS = """
- hosts: rack_r1:&gpu
  gather_facts: false
  tasks:
    - ansible.builtin.debug: {msg: "seen: {{ seen | to_json }}"}
  vars:
    seen:
      labels: "{{ tiebeam_labels }}"
      groups: "{{ group_names }}"
      n1: ["{{ ansible_host }}", "{{ hostvars.n1.ansible_connection | default('unset') }}"]
      n2: ["{{ hostvars.n2.ansible_host }}", "{{ hostvars.n2.ansible_port }}"]
      text: "{{ lookup('tiebeam.cluster.config', 'app/shop/text') }}"
      default: "{{ lookup('tiebeam.cluster.config', 'app/none', default=80) }}"
      hidden: "{{ lookup('tiebeam.cluster.config', 'app/shop/password') | list }}"
      length: "{{ lookup('tiebeam.cluster.config', 'app/shop/password', reveal=true) | length }}"
"""
FAILURES = """
- hosts: localhost
  gather_facts: false
  ignore_errors: true
  tasks:
    - tiebeam.cluster.job: {name: user_delete, params: {username: nobody-at-all}}
    - tiebeam.cluster.job: {name: credential_set, params: {name: c, secret: "{{ shop_password }}"}}
    - tiebeam.cluster.definition:
        definition: {cluster: other, values: {app/shop/password: {$secret: shop}}}
        secrets: {shop: "{{ shop_password }}"}
    - ansible.builtin.debug: {msg: "{{ lookup('tiebeam.cluster.config', 'app/absent') }}"}
"""


@pytest.fixture
def controller(pipeline, tmp_path):
    play, inventory, _ = readme_blocks()
    files = {"site.yml": play, "prod.tiebeam.yml": inventory, "reads.yml": READS}
    files |= {"cluster.yaml": yaml.safe_dump(DEFINITION), "failures.yml": FAILURES}
    for name, text in (files | {"vault.yml": f"shop_password: {MARKER}"}).items():
        (tmp_path / name).write_text(text)
    pipeline.apply({"devices": DEVICES})
    controller = Controller(tmp_path, pipeline.environment)
    controller.copy_collection()
    return controller


def play(controller, *arguments):
    common = ["-vvv", "--diff", "-i", "prod.tiebeam.yml", "-e", "@vault.yml"]
    printed = controller.run("ansible-playbook", *common, *arguments)
    assert MARKER not in printed
    return printed


def test_a_second_run_changes_nothing_and_adds_no_permit(controller, pipeline):
    printed = play(controller, "site.yml", "site.yml")
    assert re.findall(r"^(ok|changed): \[", printed, re.M) == ["changed", "changed", "ok", "ok"]
    assert [permit["to"] for permit in pipeline.read("permit_list")] == ["deploy"]


@pytest.mark.long
def test_the_play_of_the_readme_changes_things_only_once(controller, pipeline):
    # The lookup of a check needs the value, which the check itself does not write.
    pipeline.apply({"values": {"app/shop/port": 80}})
    with pipeline.changes_nothing():
        printed = play(controller, "site.yml", "--check")
    assert changed(printed) == {"localhost": 2}
    assert "+ app/shop/port: 8080" in printed and "+ app/release: 80" in printed

    assert changed(play(controller, "site.yml")) == {"localhost": 2}
    assert pipeline.get("app/shop/password", reveal=True) == MARKER
    assert pipeline.get("app/release") == 8080
    assert pipeline.read("config_log", path="app/shop", limit=1)[0]["reason"] == "git 4f2a"
    with pipeline.changes_nothing():
        assert changed(play(controller, "site.yml")) == {"localhost": 0}
        assert changed(play(controller, "site.yml", "--check")) == {"localhost": 0}


@pytest.mark.long
def test_values_and_labels_stay_text_and_failures_name_their_cause(controller, pipeline):
    pipeline.apply(DEFINITION, secrets={"shop": MARKER})
    with pipeline.changes_nothing():
        printed = play(controller, "reads.yml", "failures.yml")
    assert json.loads(re.search(r'"msg": "seen: (.*)"', printed)[1].replace('\\"', '"')) == {
        "labels": LABELS,
        "groups": ["big", "gpu", "rack_r1"],
        "n1": ["n1.invalid", "unset"],
        "n2": ["::1", 2222],
        "text": TEXT,
        "default": 80,
        "hidden": ["secret"],
        "length": len(MARKER),
    }
    assert "ignored=4" in printed
    job = re.search(r"job (11\.\d+) ended FAILED: .*nobody-at-all", printed)[1]
    assert pipeline.cluster.client.info(job)["name"] == "user_delete"
    assert len(list(pipeline.cluster.client.history(name="user_delete"))) == 1
    for cause in ("Tiebeam: .*user", "for the cluster .*other", "Tiebeam: .*app/absent"):
        assert re.search(cause, printed), printed


@pytest.mark.long
def test_galaxy_installs_the_collection_and_a_refused_inventory_fails(pipeline, tmp_path):
    controller = Controller(tmp_path, pipeline.environment)
    controller.run("ansible-galaxy", "collection", "install", "--offline", COLLECTION)
    for kind, name in (("module", "definition"), ("module", "job"), ("lookup", "config")):
        assert "OPTIONS" in controller.run("ansible-doc", "-t", kind, f"tiebeam.cluster.{name}")
    (tmp_path / "prod.tiebeam.yml").write_text(readme_blocks()[1])
    inventory = ["ansible-inventory", "-i", "prod.tiebeam.yml", "--list"]
    controller.run(*inventory)
    (tmp_path / "token").write_text("expired")
    controller.environment["TIEBEAM_TOKEN_FILE"] = str(tmp_path / "token")
    assert "Tiebeam: " in controller.run(*inventory, status=1)
