"""Named definitions in git repositories, through commits and reverts."""

import collections

import pytest
import yaml

from as_code.pipeline import DIFFERS, MARKER, RARELY, Pipeline, every_section, secret, warnings
from lab.cluster import need
from lab.neighbour import printed_by
from lab.seeds import dice

SETTINGS = {
    "web0": ("jobs", "deadline_s"),
    "mail0": ("history", "reads_keep_days"),
    "hand0": ("login", "token_ttl_s"),
}


class Repository:
    def __init__(self, folder, first_file):
        self.prod = folder / "prod"
        self.prod.mkdir(parents=True)
        self.git("init")
        self.commit("cluster.yaml", first_file)

    def git(self, *arguments):
        author = ["-c", "user.name=Pat", "-c", "user.email=pat@tiebeam.test"]
        variables = {"GIT_CONFIG_NOSYSTEM": "1", "HOME": str(self.prod.parent)}
        return printed_by(need("git"), "-C", self.prod, *author, *arguments, env=variables).strip()

    def commit(self, file, text):
        (self.prod / file).write_text(text)
        self.git("add", file)
        self.git("commit", "--allow-empty", "-m", f"Change {file}")

    def last_commit(self, file):
        return self.git("log", "-1", "--format=%H", "--", file)

    def parts(self):
        files = set(self.prod.glob("*.yaml")) - {self.prod / "cluster.yaml"}
        return [yaml.safe_load(file.read_text()) for file in sorted(files)]


def test_a_revert_removes_what_the_commit_added(make_cluster, secrets, tmp_path):
    pipeline = Pipeline(make_cluster())
    pipeline.cluster.client.config_set("app/motd", "Welcome")
    before = pipeline.export()
    exported = pipeline.run("cluster", "export", "--name", "site")
    assert yaml.safe_load(exported) == before | {"name": "site"}
    assert pipeline.read("cluster_export", name="site") == before | {"name": "site"}
    repository, pipeline.folder = Repository(tmp_path, exported), tmp_path
    assert warnings(pipeline.diff(None, "--prune"))

    repository.commit("web.yaml", yaml.safe_dump(every_section()))
    pipeline.apply(None, "--prune", secrets=secrets)
    repository.git("revert", "--no-edit", "HEAD")
    assert "- schedules/leap" in pipeline.diff(None, "--prune", status=DIFFERS)
    assert "/etc/m" in warnings(pipeline.apply(None, "--prune"))
    # This schema has only a mark, and that stays.
    assert pipeline.export() == before | {"schemas": every_section()["schemas"]}
    assert pipeline.read("schedule_list") == []
    assert pipeline.diff(None, "--prune") == ""
    with pipeline.changes_nothing():
        assert "your own rights" in pipeline.apply({"name": "site"}, "--prune", status=1)


def union(parts):
    joined = {}
    for part in parts:
        for section, entries in part.items():
            if section == "permits":
                joined.setdefault(section, []).extend(entries)
            else:
                joined.setdefault(section, {}).update(entries)
    return joined


def random_part(roll, name, number):
    """Entries that refer only to each other. Their paths share parents with other parts."""
    size, path = roll.randint(1, 4), f"app/shared/{name}"
    fields = {"size": size, f"key{size}": {"a": [size]}}
    values = roll.choice([{path: fields}, {f"{path}/{key}": it for key, it in fields.items()}])
    account = {"groups": {name: {"groupid": number}}}
    account["users"] = {name: {"userid": number, "group": name}}
    permits = [{"to": name, "may": ["config_get"], "paths": [f"app/p{at}"]} for at in range(size)]
    registry = {
        "credentials": {name: {"user": f"ops{size}", "secret": secret("key")}},
        "programs": {name: {"argv": ["/bin/true"] * size, "on": "device"}},
        "profiles": {name: {"bmc": {"address": "{name}.invalid", "credential": name}}},
    }
    devices = {f"{name}n[0-{size}]": {"profile": name, "checks": [name]}}
    choices = [
        {"values": values},
        {"schemas": {f"app/{name}": {"secret": True}}, "values": {f"app/{name}": secret("key")}},
        roll.choice([account, account | {"permits": permits}]),
        roll.choice([registry, registry | {"devices": devices}]),
        {"advice": {name: {"when": {"state": "off"}, "say": f"call {size}"}}},
        {"templates": {name: {"files": {f"/etc/{name}": {"text": "t" * size}}, "auto": False}}},
        {"feeds": {name: {"to": secret("url"), "what": {"kinds": ["act"]}}}},
        {"schedules": {name: {"cron": RARELY, "job": "device_list", "deadline_s": size}}},
    ]
    if name in SETTINGS:
        group, key = SETTINGS[name]
        choices.append({"settings": {group: {key: 300 + size}}})
    return union(roll.sample(choices, roll.randint(4, len(choices))))


def make_by_hand(cluster, step):
    """Returns the definition of what it has made."""
    name, user = f"own{step}", {"userid": 5000 + step, "group": "exausers"}
    permit = {"to": name, "may": ["config_get"], "paths": ["app/shared"]}
    cluster.client.config_set(f"app/shared/{name}", step)
    cluster.output("device_set", devices=name, up_s=60)
    cluster.output("user_create", user, username=name, password="")
    cluster.output("permit_issue", permit)
    made = {"values": {f"app/shared/{name}": step}, "devices": {name: {"up_s": 60}}}
    return made | {"users": {name: user}, "permits": [permit]}


@pytest.mark.long
@pytest.mark.parametrize("steps", [24, 300])
def test_the_cluster_is_the_union_of_two_repositories_and_handiwork(
    pipeline, make_cluster, receiver, tmp_path, steps
):
    roll, secrets = dice(), {"key": MARKER, "url": receiver.url}
    reference, counts, pruned = Pipeline(make_cluster()), collections.Counter(), set()
    teams = {name: Repository(tmp_path / name, f"name: {name}") for name in ("web", "mail")}
    files = [(team, f"{team}{at}") for team in teams for at in range(2)]
    by_hand = [random_part(roll, "hand0", 4000)]
    pipeline.apply(by_hand[0], secrets=secrets)
    # The parts' schemas have only marks, which outlast a prune.
    marks = {}
    for step in range(steps):
        if step % 15 == 5:
            by_hand.append(make_by_hand(pipeline.cluster, step))
        number, (team, name) = roll.choice(list(enumerate(files, 3000)))
        repository, file = teams[team], f"{name}.yaml"
        before = union(repository.parts())
        if (last := repository.last_commit(file)) and roll.random() < 0.5:
            repository.git("revert", "--no-edit", last)
            counts["reverts"] += 1
        else:
            repository.commit(file, yaml.safe_dump(random_part(roll, name, number)))
            counts["commits"] += 1
        after = union(repository.parts())
        pruned |= {at for at in before if any(it not in after.get(at, []) for it in before[at])}
        pipeline.folder = repository.prod.parent
        pipeline.apply(None, "--prune", secrets=secrets)

        marks |= after.get("schemas", {})
        parts = teams["web"].parts() + teams["mail"].parts()
        expected = union([*by_hand, *parts, {"schemas": marks}])
        reference.reset().cluster.output("cluster_apply", definition=expected, secrets=secrets)
        assert pipeline.export() == reference.export(), f"step {step}"
        pipeline.folder = tmp_path / roll.choice(list(teams))
        assert pipeline.diff(None, "--prune") == ""
    print(f"{dict(counts)}, {len(by_hand)} rounds by hand, {len(pruned)} sections pruned")
    assert steps < 100 or pruned == set(every_section()) - {"cluster"}
