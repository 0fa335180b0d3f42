"""`config move` renames a value or a subtree in one revision, with its secrets."""

import pytest
import tiebeam

from lab.approvals import Rule, assert_refused, plan_in
from lab.folders import files_with
from lab.records import wait_for_record
from lab.watchers import Service
from values.vault import Vault, mark, new_path, revealed, revision, shell_of

RIGHTS = ["config_get", "config_delete", "config_set"]


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


@pytest.fixture
def admin(cluster):
    return cluster.client


@pytest.fixture
def shell(cluster):
    return shell_of(cluster)


@pytest.fixture
def vault(cluster):
    return Vault(cluster)


@pytest.fixture
def target(cluster):
    """An absent path whose key `pw` is marked."""
    path = new_path()
    mark(cluster, f"{path}/pw")
    return path


def move(client, source, target):
    return client.exec("config_move", {"from": source, "to": target})


def refusal(cluster, kind, source, target, by=None):
    """The text of a move that must fail and change nothing."""
    before = revision(cluster)
    with pytest.raises(kind) as caught:
        move(by or cluster.client, source, target)
    assert revision(cluster) == before
    return str(caught.value)


def assert_only_at(cluster, vault, path, other):
    assert revealed(cluster, path) == vault.first
    assert list(cluster.client.config_get(f"{path}/pw")) == ["secret"]
    assert "value" not in cluster.client.values([other])["paths"][other]


@pytest.mark.parametrize(
    "value", ["text", None, 1.0, {}, {"a/b": {"ratio": 1.0}, "list": [2.0, 2, None], "n": 1}]
)
def test_a_value_moves_and_comes_back_unchanged(cluster, admin, shell, value):
    root = new_path()
    before = admin.config_set(root, {"old": value}).revision
    shell(f"config move {root}/old {root}/new/deeper", typed="y\n")
    assert revision(cluster) == before + 1
    assert repr(admin.config_get(root)) == repr({"new": {"deeper": value}})
    shell("config undo last --yes")
    assert repr(admin.config_get(root)) == repr({"old": value})


@pytest.mark.parametrize("back", ["undo last --strict", "rollback {before}"])
def test_a_secret_moves_and_goes_back_without_a_flag(cluster, shell, vault, target, back):
    before = revision(cluster)
    said = shell(f"config move {vault.path} {target} --yes")
    assert_only_at(cluster, vault, target, vault.path)
    said += shell(f"config {back.format(before=before)} --yes")
    assert_only_at(cluster, vault, vault.path, target)
    assert "warning" not in said and vault.first["pw"] not in said
    wait_for_record(cluster, cluster.client.config_delete(vault.path).job_id)
    assert not files_with(cluster.nodes[0], vault.first["pw"])


@pytest.mark.parametrize("new_key_before", [None, "undo", "redo"])
def test_a_move_can_be_undone_and_redone_without_a_flag(make_cluster, new_key_before):
    cluster = make_cluster()
    vault, target = Vault(cluster), new_path()
    mark(cluster, f"{target}/pw")
    change = move(cluster.client, vault.path, target)
    for step, path, other in [("undo", vault.path, target), ("redo", target, vault.path)]:
        if step == new_key_before:
            # This drops the kept secrets.
            cluster.output("cluster_key_rotate")
        change = cluster.exec("config_undo", revision=change.revision).check()
        assert_only_at(cluster, vault, path, other)


def test_an_undo_to_a_path_without_its_schema_leaves_a_secret(cluster, admin, shell, vault, target):
    moved = move(admin, vault.path, target)
    cluster.output("config_schema_set", path=vault.path, schema=None)
    assert "warning" not in shell(f"config undo {moved.revision} --yes")
    assert_only_at(cluster, vault, vault.path, target)
    admin.config_set(vault.secret, "second")
    assert list(admin.config_get(vault.secret)) == ["secret"]


def test_a_preview_moves_nothing_and_its_plan_applies(cluster, shell, vault, target):
    line = f"config move {vault.path} {target}"
    shell(line, status=1, typed="n\n")
    said = shell(f"{line} --dry-run")
    assert f"- {vault.path}" in said and f"+ {target}" in said
    assert_only_at(cluster, vault, vault.path, target)
    shell(f"apply {plan_in(said)}", typed="y\n")
    assert_only_at(cluster, vault, target, vault.path)


@pytest.mark.parametrize("below", ["", "/pw"])
def test_a_move_marks_its_target(cluster, admin, shell, vault, below):
    target = new_path()
    before = revision(cluster)
    shell(f"config move {vault.path}{below} {target}{below} --yes")
    assert revision(cluster) == before + 1
    assert revealed(cluster, f"{target}/pw") == vault.first["pw"]
    assert vault.first["pw"] not in str(admin.config_get(target))
    admin.config_delete(target)
    admin.config_set(f"{target}/pw", "second")
    assert list(admin.config_get(f"{target}/pw")) == ["secret"]


def test_bad_input_is_named(cluster, admin, vault, target):
    path, host, absent, strict = vault.path, f"{vault.path}/host", new_path(), new_path()
    cluster.output("config_schema_set", path=strict, schema={"type": "integer"})
    invalid = tiebeam.InvalidParameter, tiebeam.Forbidden
    for kind, source, to, word in [
        (invalid, path, path, "overlap"),
        (invalid, path, f"{path}/below", "overlap"),
        (invalid, host, "app", "overlap"),
        (invalid, "users/admin", absent, "app"),
        (invalid, host, "settings/host", "app"),
        (invalid, host, "", "app"),
        (invalid, host, "app//bad", "to"),
        (tiebeam.JobFailed, absent, target, absent),
        (tiebeam.JobFailed, f"{vault.secret}/secret", absent, vault.secret),
        (tiebeam.JobFailed, host, f"{vault.secret}/below", vault.secret),
        (tiebeam.JobFailed, vault.secret, f"{target}/pw/below", f"{target}/pw"),
        (tiebeam.JobFailed, host, absent + "/x" * 30 + "/y" * 3, "32"),
        (tiebeam.Declined, vault.secret, host, f"{host} exists"),
        (tiebeam.Declined, host, f"{target}/pw", "in clear"),
        (tiebeam.Declined, host, strict, "schema"),
    ]:
        kinds = kind if to.count("/") < 30 else (kind, *invalid)
        assert word in refusal(cluster, kinds, source, to), (source, to)


@pytest.mark.parametrize("below", ["$sealed", "$sealed/deeper"])
def test_no_job_writes_a_path_with_the_reserved_name(cluster, admin, shell, below):
    root = new_path()
    source, reserved = f"{root}/a", f"{root}/b/{below}"
    admin.config_set(source, 1)
    before = admin.config_set(source, 2).revision
    for job, params in [
        ("config_set", {"path": reserved, "value": 1}),
        ("config_merge", {"path": reserved, "value": {"a": 1}}),
        ("config_change", {"set": {reserved: 1}}),
        ("config_move", {"from": source, "to": reserved}),
    ]:
        with pytest.raises(tiebeam.JobFailed, match="reserved"):
            admin.exec(job, params)
    assert revision(cluster) == before
    shell("config undo last --yes")
    assert admin.config_get(root) == {"a": 1}


@pytest.mark.parametrize("lacking", RIGHTS)
def test_each_right_is_needed_in_one_permit(cluster, lacking):
    team = Service(cluster, may=[right for right in RIGHTS if right != lacking])
    team.set({"a": 1})
    paths = f"{team.path}/a", f"{team.path}/b"
    with team.client() as client:
        for may in ([lacking], RIGHTS):
            assert "one permit" in refusal(cluster, tiebeam.Forbidden, *paths, by=client)
            cluster.output("permit_issue", to=team.name, may=may, paths=[team.path])
        move(client, *paths)


def test_both_paths_must_be_the_permits_own(cluster, admin):
    team = Service(cluster, may=RIGHTS)
    own, other = f"{team.path}/a", f"{team.path}2"
    admin.config_change(set={own: 1, other: 2})
    with team.client() as client:
        refusal(cluster, tiebeam.Forbidden, own, f"{team.path}3", by=client)
        refusal(cluster, tiebeam.Forbidden, other, f"{team.path}/b", by=client)


def test_a_move_gives_no_right_to_reveal(cluster):
    team = Service(cluster, may=RIGHTS)
    vault, blind, shown = Vault(cluster, f"{team.path}/a"), f"{team.path}/b", f"{team.path}/c"
    mark(cluster, f"{blind}/pw", f"{shown}/pw")
    cluster.output("permit_issue", to=team.name, may=["config_get"], paths=[shown], reveal=True)
    with team.client() as client:
        move(client, vault.path, blind)
        assert "reveal" in refusal(cluster, tiebeam.Declined, blind, shown, by=client)
    assert revealed(cluster, blind) == vault.first


def test_it_is_free_only_if_both_paths_are(cluster, admin):
    free, bound = new_path(), new_path()
    admin.config_change(set={f"{free}/a": 1, f"{bound}/a": 2})
    leaving = {"from": f"{free}/b", "to": f"{bound}/b"}
    entering = {"from": f"{bound}/a", "to": f"{free}/a"}
    rule = Rule(cluster).turn_on(free_paths=[free])
    try:
        move(admin, f"{free}/a", f"{free}/b")
        for params in (leaving, entering):
            assert_refused(admin, "config_move", params)
        with rule.free_permit(*RIGHTS, paths=[f"{bound}/a", f"{bound}/c"]):
            assert_refused(admin, "config_move", entering | {"to": f"{bound}/d"})
            move(admin, f"{bound}/a", f"{bound}/c")
        rule.run("config_move", leaving)
    finally:
        rule.turn_off()
    assert admin.config_get(bound) == {"b": 1, "c": 2}
