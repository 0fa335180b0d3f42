"""A team has 9 MiB of values, which is more than one call, one read or one change may have."""

import json
import re
import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest
import tiebeam

from consul.agents import administrator
from lab.cluster import PATIENCE, wait_for
from lab.records import wait_for_record
from limits.bulk import MIB, PASSWORDS, differences, exported, shop, texts
from teams.company import Team
from values.vault import Vault, new_password, revealed, revision, shell_of

PATH = "app/shop"
LARGEST = f"such as {PATH}/catalog, {PATH}/pages"


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


@pytest.fixture(scope="module")
def other(cluster):
    """A small team that may not reveal its secrets."""
    other = Team(cluster, "billing", ["team", "config_diff"], reveal=False)
    other.dana.config_set(other.path, {"pool": {"max-idle": 7}})
    return other


@pytest.fixture(scope="module")
def team(cluster, other):
    return Team(cluster, "shop", ["team", "config_diff"], reveal=True)


@pytest.fixture(scope="module", autouse=True)
def imported(cluster, team):
    """Each test leaves these values as it has found them."""
    file, before = cluster.folder / "shop.json", revision(cluster)
    file.write_text(json.dumps(shop()))
    said = team.dana.shell(f"config import {file} --path {PATH} --secret --yes")
    revisions = [int(it) for it in re.findall(r"^revision (\d+)$", said, re.MULTILINE)]
    return SimpleNamespace(said=said, before=before, revisions=revisions)


def read(client, **params):
    return client.exec("config_get", params, check=False, volatile=True)


def last_path(path, value):
    if not (isinstance(value, dict) and value):
        return path
    key = max(value)
    return last_path(f"{path}/{key.replace('~', '~0').replace('/', '~1')}", value[key])


def test_a_members_import_says_that_it_makes_several_revisions(cluster, imported):
    count, first = len(imported.revisions), imported.before + 1
    assert f"too large for one call, and makes up to {count} revisions" in imported.said
    assert count > 9 and imported.revisions == list(range(first, first + count))
    for key, password in PASSWORDS.items():
        assert list(cluster.client.config_get(f"{PATH}/{key}")) == ["secret"]
        assert password not in imported.said


def test_a_members_export_equals_the_import_at_one_revision(cluster, team):
    ends, stop = [f"{PATH}/a-count", f"{PATH}/z-count"], threading.Event()

    def count():
        number = 0
        while not stop.wait(0.05):
            cluster.client.config_change(set=dict.fromkeys(ends, number := number + 1))

    with ThreadPoolExecutor(1) as pool:
        neighbour = pool.submit(count)
        try:
            wait_for("the neighbour's first change", lambda: read(team.ci, path=ends[0]).ok)
            found = json.loads(team.dana.shell(f"config export {PATH} --format json --reveal"))
        finally:
            stop.set()
        neighbour.result(PATIENCE)
    cluster.client.config_change(delete=ends)
    assert found.pop("a-count") == found.pop("z-count")
    assert not differences(found, shop())


@pytest.mark.long
def test_an_export_without_reveal_names_the_secrets_and_imports_as_no_change(cluster, tmp_path):
    ended, file = cluster.cli("config", "export", PATH), tmp_path / "shop.yaml"
    for key, password in PASSWORDS.items():
        assert f"{PATH}/{key}" in ended.stderr and password not in ended.stdout
    file.write_text(ended.stdout)
    assert file.stat().st_size > 9 * MIB
    assert "nothing to change" in cluster.cli("config", "import", file, "--path", PATH).stderr


@pytest.mark.long
def test_an_export_of_app_has_all_teams(cluster, other):
    found = exported(cluster, "app")
    assert not differences(found["shop"], shop())
    assert found["billing"] == other.stored()
    assert "catalog" not in other.dana.shell(f"config export {PATH}", status=3)


def test_a_large_read_is_refused_and_names_smaller_paths(cluster, team):
    for client, path, named in [
        (team.dana, PATH, LARGEST),
        (cluster.client, "app", f"such as {PATH}"),
        (cluster.client, "", "such as app"),
    ]:
        for more in ({}, {"depth": 9}, {"bytes_max": 64 * MIB}):
            refused = read(client, path=path, **more)
            assert (refused.cause, refused.output) == ("too_large", {"revision": revision(cluster)})
            assert named in refused.description and "the 8192 KiB" in refused.description
    assert "tiebeam config export" in team.dana.shell(f"config get {PATH}", status=1)
    assert read(team.dana, paths=[PATH, f"{PATH}/web"]).cause == "too_large"


def test_depth_and_bytes_max_bound_an_answer(team):
    level = read(team.dana, path=PATH, depth=1, bytes_max=MIB).check()
    assert level.output == dict.fromkeys(shop(), {})
    pool = f"{PATH}/web/db/pool"
    assert read(team.dana, path=pool, bytes_max=MIB).check().output == {"max-idle": 5}
    assert read(team.dana, path=f"{PATH}/catalog", bytes_max=MIB).cause == "too_large"


def test_pieces_follow_each_other(team):
    path = after = f"{PATH}/routes"
    pieces = []
    while piece := read(team.dana, path=path, after=after).check().output:
        assert len(pieces) < 20 and len(json.dumps(piece)) < MIB
        pieces.append(piece)
        after = last_path(path, piece)
    assert len(pieces) > 1
    assert [key for piece in pieces for key in piece] == list(shop()["routes"])
    assert list(read(team.dana, path=PATH, after=f"{PATH}/s-absent").output) == ["web"]


@pytest.mark.parametrize(
    ("params", "field"),
    [
        ({"after": "app/billing"}, "after"),
        ({"after": PATH, "depth": 1}, "after"),
        ({"after": PATH, "find": "a"}, "find"),
        ({"bytes_max": 0}, "bytes_max"),
    ],
)
def test_a_bad_parameter_is_named(team, params, field):
    with pytest.raises(tiebeam.InvalidParameter) as refusal:
        read(team.dana, path=PATH, **params)
    assert refusal.value.field == field


def test_a_piece_of_an_old_revision_reveals_only_the_secrets_that_have_stayed(cluster, other):
    path, words = f"{other.path}/pair", [new_password() for _ in range(3)]
    secrets = [f"{path}/kept", f"{path}/renewed"]
    old = other.ci.config_set(path, {"kept": words[0], "renewed": words[1]}, secrets=secrets)
    other.ci.config_set(f"{path}/later", 1)
    params = {"path": path, "after": path, "revision": old.revision, "reveal": True}
    assert cluster.output("config_get", params) == {"kept": words[0], "renewed": words[1]}
    other.dana.refusal("config_get", **params)
    other.ci.config_set(secrets[1], words[2])
    with pytest.raises(tiebeam.Conflict, match="a secret has"):
        cluster.output("config_get", params)


def test_find_has_names_and_values_within_the_permit(cluster, team, other):
    def find(client, path, text):
        return read(client, path=path, find=text).check().output

    own = {"web": {"db": {"pool": {"max-idle": 5}}}}
    assert find(team.dana, PATH, "MAX-I") == own
    assert find(team.dana, PATH, "l-42") == {"web": {"licence": "L-42"}}
    assert find(team.dana, PATH, "routes") == {"routes": {}}
    assert find(cluster.client, "app", "max-i") == {
        "billing": {"pool": {"max-idle": 7}},
        "shop": own,
    }
    assert find(other.dana, other.path, "l-42") == {}
    for path in ("", "app", PATH):
        other.dana.refusal("config_get", path=path, find="l-42")


def test_find_confirms_no_secret(cluster, team):
    path, password = f"{PATH}/access", PASSWORDS["access/password"]
    for client in (cluster.client, team.dana):
        for params in ({"path": path}, {"path": path, "reveal": True}):
            for text in (password, "sealed", "sha256"):
                assert client.exec("config_get", params | {"find": text}).output == {}
    assert list(read(team.dana, path=path, find="passw").output["password"]) == ["secret"]


@pytest.mark.parametrize("shape", ["text", "map"])
def test_find_confirms_no_old_value_of_a_secret_to_a_member(cluster, other, shape):
    path, word = f"{other.path}/dsn-{shape}", new_password()
    old = other.ci.config_set(path, word if shape == "text" else {"login": {"as": word}}).revision
    cluster.client.config_delete(path)
    other.ci.config_set(path, "second", secret=True)
    assert word in str(read(cluster.client, path=other.path, find=word, revision=old).output)
    for at in (other.path, path, f"{path}/login"):
        right, wrong = (
            read(other.dana, path=at, find=guess, revision=old).output
            for guess in (word, new_password())
        )
        assert right == wrong, at
        assert word not in str(read(other.dana, path=at, after=at, revision=old).output)


def test_a_refusal_by_size_tells_a_member_nothing_of_an_old_value_of_a_secret(cluster, other):
    path = f"{other.path}/logins"
    old = other.ci.config_set(path, {"hidden-name": "x" * 400_000, "b": "y" * 300_000}).revision
    cluster.client.config_delete(path)
    other.ci.config_set(path, "second", secret=True)
    assert read(other.dana, path=path, revision=old).output == {"secret": "withheld"}
    assert (
        "hidden-name"
        not in read(other.dana, path=path, revision=old, bytes_max=MIB // 2).description
    )


def test_values_and_consul_refuse_a_large_read_but_list_its_folders(cluster, team):
    with pytest.raises(tiebeam.TooLarge, match="8 MiB"):
        team.dana.values([PATH])
    pool = f"{PATH}/web/db/pool"
    assert team.dana.values([pool])["paths"][pool]["value"] == {"max-idle": 5}

    agent = administrator(cluster, cluster.master())
    refused = agent.get("shop/?recurse")
    assert refused.status == 413 and "?keys&separator=/" in refused.text
    assert agent.get("shop/?keys&separator=/").json() == [f"shop/{key}/" for key in shop()]
    assert agent.get("sh?keys&separator=/").json() == ["shop/"]
    assert agent.get("shop/web/db/?keys&separator=/").json() == [
        "shop/web/db/password",
        "shop/web/db/pool/",
    ]
    assert agent.pairs("shop/web/db/pool/") == {"shop/web/db/pool/max-idle": "5"}


def test_a_large_diff_is_refused_and_a_path_narrows_it(cluster, team, other, imported):
    line = f"config diff {imported.before} {imported.revisions[-1]}"
    for shell in (shell_of(cluster), team.dana.shell):
        said = shell(line, status=1)
        assert "too large" in said and LARGEST in said
        [change] = json.loads(shell(f"{line} --path {PATH}/web/db/pool -j"))
        assert change == {"op": "add", "path": f"{PATH}/web/db/pool", "value": {"max-idle": 5}}
    assert json.loads(other.dana.shell(f"{line} -j")) == []
    assert json.loads(other.dana.shell(f"{line} --path app -j")) == []
    said = other.dana.shell(f"{line} --path {PATH}/web", status=1)
    assert f"no permit of yours covers {PATH}/web" in said


@pytest.mark.parametrize("case", ["delete", "move", "rollback", "rollback of several maps"])
def test_a_change_that_could_not_be_undone_is_refused(cluster, imported, case):
    job, params = {
        "delete": ("config_delete", {"path": PATH}),
        "move": ("config_move", {"from": PATH, "to": "app/store"}),
        "rollback": ("config_rollback", {"path": PATH, "revision": imported.before}),
        "rollback of several maps": (
            "config_rollback",
            {"path": PATH, "revision": imported.revisions[0]},
        ),
    }[case]
    before = revision(cluster)
    refused = cluster.exec(job, params)
    assert (refused.cause, revision(cluster)) == ("too_large", before), refused
    assert len(json.dumps(cluster.client.info(wait_for_record(cluster, refused.job_id)))) < 4000
    assert "8 MiB" in refused.description and "could not be undone" in refused.description
    assert f"{PATH}/catalog" in refused.description


def test_other_ways_to_take_much_away_are_refused(cluster, team):
    before, parts = revision(cluster), ["catalog", "pages", "routes"]
    for job, params in [
        ("config_set", {"path": PATH, "value": {}, "remove_secrets": True}),
        ("config_merge", {"path": PATH, "value": dict.fromkeys(parts)}),
        ("config_change", {"delete": [f"{PATH}/{part}" for part in parts]}),
    ]:
        refused = team.dana.run(job, **params)
        assert "could not be undone" in refused.description, job
    assert administrator(cluster, cluster.master()).call("DELETE", "shop/?recurse").status == 413
    assert revision(cluster) == before


@pytest.mark.long
def test_the_named_path_can_be_deleted_and_comes_back(team):
    said = team.dana.shell(f"config delete {PATH} --yes", status=1)
    named = re.search(r"such as ([^\s,]+)", said)[1]
    deleted = team.dana.config_delete(named)
    assert read(team.dana, path=named).cause == "absent"
    team.dana.run("config_undo", revision=deleted.revision).check()
    assert not differences(team.dana.config_get(named), shop()["catalog"])


def test_a_change_returns_a_large_diff_whole_and_is_undone(cluster):
    path, old, new = "app/notes", texts(2, "old"), texts(2, "new")
    cluster.client.config_set(path, old)
    changed = cluster.client.config_set(path, new)
    undone = cluster.exec("config_undo", revision=changed.revision).check()
    for result, sides in [(changed, (old, new)), (undone, (new, old))]:
        expected = {
            last_path(path, {key: 0}): {"old": sides[0][key], "value": sides[1][key]} for key in old
        }
        record = cluster.client.info(wait_for_record(cluster, result.job_id))
        for diff in (result.output, record["change"], record["result"]["result_output"]):
            found = {it["path"]: {"old": it["old"], "value": it["value"]} for it in diff}
            assert not differences(found, expected)
    assert not differences(cluster.client.config_get(path), old)


@pytest.mark.parametrize("line", ["undo {made}", "rollback {before} app", "rollback {before}"])
def test_a_small_change_with_a_secret_goes_back_below_a_large_app(cluster, line):
    vault, second = Vault(cluster), new_password()
    made = cluster.client.config_set(vault.path, {"host": "db2", "pw": second}).revision
    said = shell_of(cluster)(f"config {line.format(made=made, before=made - 1)} --yes")
    assert revealed(cluster, vault.path) == vault.first
    paths = [change["path"] for change in cluster.client.config_diff(made)]
    assert paths == [f"{vault.path}/host", vault.secret]
    assert second not in said and vault.first["pw"] not in said


def test_the_undo_of_the_first_piece_leaves_the_later_ones(cluster, team, imported):
    team.dana.shell(f"config undo {imported.revisions[0]} --yes")
    assert list(read(team.dana, path=PATH, depth=1).output) == list(shop())[1:]
    team.dana.shell(f"config undo {revision(cluster)} --yes")
    assert revealed(cluster, f"{PATH}/access") == shop()["access"]
