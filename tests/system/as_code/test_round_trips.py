"""Exports that are applied again: of the demo, of odd values, and of random definitions."""

import json
import re

import yaml

from as_code.pipeline import DIFFERS, MARKER, RARELY, Pipeline, secret
from lab.cluster import program
from lab.demo import open_demo
from lab.folders import CHECKOUT
from lab.pages import Terminal
from lab.seeds import dice

ODD_VALUES = [
    *({}, [], "", None, {"empty": {}}, [{}], [None], 0, -1, 1.5, 1e21, 2**63 - 1, True),
    *("no", "on", "010", "0644", "1.10", "1e3", "12:30", "2026-01-01", "null", "~", "<<", "="),
    *(" edge ", "a: b", "# c", "- d", "*e", "{{ f }}", "Zürich \u2028 😀", "\x1b[0m", "\t"),
    *("one\ntwo", "one\ntwo\n\n", "  indented\nline\n", "dos\r\nline\r\n", "\n"),
    *({"a/b": 1}, {"no": 1, "010": 2, "<<": 3, "a b": 4}, {"secret": "none"}),
]


def test_the_export_of_the_demo_builds_a_fresh_cluster(pipeline, tmp_path):
    with open_demo(tmp_path, "--nodes", "1") as demo:
        assert demo.run("tiebeam cluster export > demo.yaml") == (0, "")
        assert demo.run("tiebeam cluster diff demo.yaml --prune") == (0, "")
        text = (tmp_path / "demo.yaml").read_text()
        exported = yaml.safe_load(text)
        assert len(exported["devices"]) == 12
        assert {"credentials", "templates", "values"} <= set(exported)
        text = re.sub(r"^cluster: .*", "cluster: test", text, flags=re.M)
        names = re.findall(r'"\$secret": "(.*?)"', json.dumps(exported))
        pipeline.apply(text, "--prune", secrets=dict.fromkeys(names, MARKER))
        assert pipeline.run("cluster", "export") == text
        with pipeline.changes_nothing():
            pipeline.apply(None, "--prune")
        # Its schedules must not reach the addresses of machines that are gone.
        pipeline.reset()


def test_odd_values_survive_an_export(pipeline, cluster):
    values = {f"v{at}": value for at, value in enumerate(ODD_VALUES)}
    cluster.client.config_set("app/odd", values)
    cluster.client.config_set("app/empty", {})
    stored, text = pipeline.get("app"), pipeline.run("cluster", "export")
    assert pipeline.diff(text) == ""
    assert yaml.safe_load(text)["values"]["app/odd"] == stored["odd"]
    pipeline.reset().apply(text)
    assert pipeline.get("app") == stored


def random_definition(roll, users):
    def some(*items):
        return roll.sample(items, roll.randint(0, len(items)))

    def fields(**choices):
        return {name: choices[name] for name in some(*choices)}

    groups = {f"g{at}": {"groupid": 2100 + at} for at in some(1, 2, 3)}
    for at in some(1, 2, 3):
        own = {"userid": 3100 + at, "group": roll.choice([*groups, "exausers", 500])}
        users[f"u{at}"] = own | fields(additional_groups=some("monitor", "auditor"))
    profiles = {name: fields(up_s=60, ssh={"user": "ops"}) for name in some("default", "p")}
    device = {"labels": fields(rack="010", row="no"), "groups": some("a", "b"), "per_day": 2}
    device |= {"profile": "p"} if "p" in profiles else {}
    template = {"batch": roll.randint(1, 2), "nodes": "all", "reads": some("app/a", "app/b")}
    schedule = {"zone": roll.choice(["UTC", "Asia/Tokyo"]), "params": fields(by="group")}
    feed = {"as": roll.choice(["webhook", "slack"]), "to": secret("url")}
    permit = {"may": ["config_get", *some("config_set", "config_log")], "paths": ["app/b", "app/a"]}
    return {
        "settings": fields(jobs=fields(deadline_s=90, commit_wait_ms=1000)),
        "groups": groups,
        "users": users,
        "schemas": {"app/key": {"secret": True}} | fields(**{"app/a": True, "app/b": {}}),
        "values": {f"app/{name}": roll.choice(ODD_VALUES) for name in some("a", "b")}
        | {"app/key": secret("key")},
        "credentials": fields(c={"user": "ops", "secret": secret("key")} | fields(ipmi=True)),
        "profiles": profiles,
        "devices": {name: fields(**device) for name in some("n[1-3]", "m1", "m2")},
        "templates": {
            name: {"files": {f"/etc/{name}": {"text": "t"} | fields(mode="0600")}, "auto": False}
            | fields(**template, strict=False)
            for name in some("t1", "t2")
        },
        "feeds": fields(f=feed | fields(what=fields(kinds=["act"], parts=roll.random() < 0.5))),
        "schedules": fields(s={"cron": RARELY, "job": "device_list"} | fields(**schedule)),
        "permits": [permit | {"to": to} for to in some(*sorted(set(users) - {"admin"}))],
    }


def test_a_random_definition_gives_one_result_from_any_state(pipeline, cluster, receiver):
    def apply(definition):
        return cluster.exec("cluster_apply", definition=definition, secrets=secrets, prune=True)

    def without_values():
        return pipeline.export() | {"values": None}

    secrets = {"key": MARKER, "url": receiver.url}
    definitions = [random_definition(dice(), pipeline.with_admin({})) for _ in range(12)]
    exports = []
    for definition in definitions:
        before = pipeline.revision()
        assert apply(definition).check().revision in (before + 1, None)
        with pipeline.changes_nothing():
            assert apply(definition).check().output == {"changes": []}
        diff = pipeline.read("cluster_diff", definition=pipeline.export(), prune=True)
        assert diff == {"changes": []}
        exports.append(without_values())
    for definition, exported in dice().sample(list(zip(definitions, exports, strict=True)), 12):
        apply(definition).check()
        assert without_values() == exported


def test_the_first_section_of_the_manual(make_cluster, tmp_path):
    pipeline = Pipeline(make_cluster())
    page = (CHECKOUT / "daemon/docs/as-code.md").read_text().split("\n## ")[1]
    blocks = re.findall(r"```(\w+)\n(.*?)```", page, re.S)
    path = {"PATH": f"{program('tiebeam').parent}:/usr/bin:/bin", "NO_COLOR": "1"}
    terminal = Terminal(tmp_path, pipeline.environment | path)
    pipeline.apply({"users": {"ci": {"userid": 3200, "group": "exausers"}}})
    (tmp_path / "secrets.yaml").write_text(f"shop: {MARKER}\n")
    assert [kind for kind, _ in blocks] == ["sh", "yaml", "console", "console", "sh"]
    for kind, block in blocks:
        if kind == "yaml":
            (tmp_path / "prod/web.yaml").write_text(block)
        elif kind == "sh":
            status, printed = terminal.run(block)
            assert status == 0, printed
        for step in re.split(r"^\$ ", block, flags=re.M)[1:]:
            command, _, shown = step.partition("\n")
            status, printed = terminal.run(command)
            assert status == (DIFFERS if " diff " in command else 0), printed
            pattern = re.escape(shown).replace(re.escape("…\n"), "(?:.*\n)*")
            pattern = re.sub(r"revision\\ \d+", r"revision \\d+", pattern)
            assert re.fullmatch(pattern, printed), printed
    assert pipeline.get("app/shop/password", reveal=True) == MARKER
