"""Files that are not read, and secrets that a pipeline has failed to fill in."""

import json

import pytest

from as_code.pipeline import DIFFERS, MARKER, every_section, token_environment, warnings

HEADS = {"unnamed": "devices: {n1: {}}", "named": "name: site\ndevices: {n1: {}}"}
MAIL = json.dumps({"devices": {"mx[1-2]": {}}})
UNFILLED = ['""', "", "'{< key.pem}'", f"ENC[AES256_GCM,data:{MARKER},iv:aa,tag:bb,type:str]"]


@pytest.mark.parametrize("head", HEADS.values(), ids=HEADS)
@pytest.mark.parametrize("moved", ["teams/mail.yaml", "a/b/mail.yml", "mail.json"])
def test_a_moved_file_is_neither_ignored_nor_pruned(pipeline, head, moved):
    pipeline.write({"a.yaml": head, "mail.yaml": MAIL})
    pipeline.apply()
    pipeline.write({"a.yaml": head, moved: MAIL})
    with pipeline.changes_nothing():
        for call in (pipeline.diff, pipeline.apply):
            assert moved in call(status=2)
            assert moved in call(None, "--prune", status=2)
        assert moved not in pipeline.diff(None, f"prod/{moved}", "--prune")


@pytest.mark.parametrize(
    "section", ["settings", "values", "advice", "devices", "templates", "schedules", "permits"]
)
def test_an_unread_file_guards_each_kind_of_entry(pipeline, secrets, section):
    definition = {"name": "site"} | every_section()
    pipeline.apply(definition, secrets=secrets)
    moved = {section: definition.pop(section)}
    pipeline.write({"a.yaml": json.dumps(definition), "teams/b.yaml": json.dumps(moved)})
    with pipeline.changes_nothing():
        assert "teams/b.yaml" in pipeline.apply(None, "--prune", status=2)


def test_a_moved_name_does_not_widen_the_prune(pipeline, cluster):
    pipeline.apply(HEADS["named"])
    cluster.output("device_set", devices="by-hand", up_s=60)
    pipeline.write({"a.yaml": HEADS["unnamed"], "teams/name.yaml": "name: site"})
    with pipeline.changes_nothing():
        pipeline.apply(None, "--prune", status=2)


def test_the_name_in_a_file_of_another_tool_stops_no_prune(pipeline, cluster):
    permit = {"to": "ci", "may": ["cluster_diff"], "paths": ["app"]}
    pipeline.apply({"users": {"ci": {"userid": 3200, "group": "exausers"}}, "permits": [permit]})
    cluster.output("device_set", devices="gone", up_s=60)
    pipeline.write({"a.yaml": HEADS["unnamed"], "chart/meta.yaml": "name: other-tool"})
    for caller in (None, token_environment(cluster, "ci")):
        pipeline.diff(None, "--prune", status=DIFFERS, environment=caller)
    cluster.output("cluster_apply", definition={"name": "site", "values": {"app/a": 1}})
    pipeline.apply(None, "--prune")
    assert pipeline.export()["devices"] == {"n1": {}}


def test_an_unread_file_is_found_behind_a_link(pipeline):
    pipeline.apply(MAIL)
    pipeline.write({"a.yaml": HEADS["unnamed"], "../teams/mail.yaml": MAIL})
    (pipeline.folder / "prod/teams").symlink_to("../teams")
    assert "teams/mail.yaml" in pipeline.apply(None, "--prune", status=2)


def test_an_unread_file_is_left_out_by_naming_the_others(pipeline):
    pipeline.write({"a.yaml": HEADS["unnamed"], "old/a.yaml": "devices: {n3: {}}"})
    assert "old/a.yaml" in pipeline.apply(status=2)
    pipeline.run("cluster", "apply", "prod/a.yaml", "--yes")
    assert pipeline.export()["devices"] == {"n1": {}}


def test_only_a_file_with_another_name_is_passed_over(pipeline):
    files = {"a.yaml": HEADS["named"], "teams/lab.yaml": "name: lab\ndevices: {o: {}}"}
    pipeline.write(files)
    assert warnings(pipeline.apply()) == ""
    pipeline.write(files | {"teams/mail.yaml": MAIL})
    assert "teams/mail.yaml" in pipeline.apply(None, "--prune", status=2)


def test_other_files_are_skipped_in_silence(pipeline):
    others = {
        "package.json": '{"name": "site", "version": "1"}',
        "files/app.yaml": "users: {a: {}}\nlisten: 80",
        "files/jinja.yaml": "{% if a %}: [",
        "files/play.yml": "- hosts: all",
        "files/empty.yaml": "",
        "files/empty.json": "{}",
        "files/binary.json": b"\xff\x00\xfe",
        ".cache/mail.yaml": MAIL,
    }
    pipeline.write({"a.yaml": HEADS["unnamed"]} | others)
    (pipeline.folder / "prod/files/loop").symlink_to("..")
    assert warnings(pipeline.apply()) == ""


@pytest.mark.parametrize("text", UNFILLED, ids=["empty", "null", "placeholder", "sops"])
def test_a_secret_that_was_not_filled_in_is_refused(pipeline, secrets, text):
    definition = {name: every_section()[name] for name in ("schemas", "values", "credentials")}
    good = {name: secrets[name] for name in ("web", "bmc")}
    assert warnings(pipeline.apply(definition, secrets=good)) == ""
    with pipeline.leaves_no_record():
        for call in (pipeline.diff, pipeline.apply):
            for name, entry in {"web": "app/web", "bmc": "credentials/bmc"}.items():
                said = call(secrets=f"{name}: {text}", status=2)
                assert entry in said and "leave its name out" in said and MARKER not in said
    with pipeline.changes_nothing():
        pipeline.apply(secrets=f"unused: {text}")


def test_an_empty_member_of_a_secret_gets_the_warning(pipeline):
    definition = {"schedules": every_section()["schedules"]}
    assert "schedules/leap" in warnings(pipeline.apply(definition, secrets={"env": {"KEY": ""}}))
