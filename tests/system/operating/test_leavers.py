"""What stops when a user leaves or a token ends, and the limits of permits."""

import datetime
import itertools
import signal

import pytest
import tiebeam

from lab.buckets import add_bucket, problems, put, request
from lab.cluster import PATIENCE, wait_for

DEPARTURES = [
    ("user_delete", {}),
    ("user_modify", {"login_enabled": False}),
    ("user_modify", {"group": "exausers"}),
]
_numbers = itertools.count()


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


def new_user(cluster, group="exausers"):
    name = f"user{next(_numbers)}"
    return name, cluster.user(name, group)


def with_token(cluster, name, **more):
    token = cluster.output("token_create", more, name=name)["token"]
    return tiebeam.Client(cluster.nodes[0].url, ca=cluster.ca_file, token=token, timeout=PATIENCE)


def leaver(cluster):
    """An administrator on whom a service and a schedule depend. Returns her and the service."""
    name, client = new_user(cluster, "exaadm")
    service, service_client = new_user(cluster)
    for holder in (service, name):
        client.exec("permit_issue", {"to": holder, "may": ["config_set"], "paths": ["app/web"]})
    client.exec("schedule_add", {"name": f"s-{name}", "cron": "@yearly", "job": "config_get"})
    client.exec("token_create", {"username": "admin", "name": f"t-{name}"})
    client.exec("token_create", {"name": "own"})
    client.exec("device_set", {"devices": f"d-{name}", "address": f"{name}.invalid"})
    client.exec("device_hold", {"devices": f"d-{name}", "why": "lent"})
    return name, service_client


def owner_of(cluster, schedule):
    return next(row["user"] for row in cluster.output("schedule_list") if row["name"] == schedule)


@pytest.mark.parametrize(("job", "params"), DEPARTURES)
def test_a_dry_run_names_what_stops_and_take_over_keeps_it(cluster, job, params):
    name, service = leaver(cluster)
    warnings = str(cluster.client.exec(job, params | {"username": name}, dry_run=True).warnings)
    for words in ("config_set on app/web", f"s-{name}", f"d-{name}", f"t-{name} of admin"):
        assert words in warnings
    assert (f"own of {name}" in warnings) == ("group" not in params)
    warnings = str(cluster.exec(job, params, username=name, take_over=True).check().warnings)
    assert "permits, which still work" in warnings and "declined" not in warnings
    service.config_set("app/web/port", 1)
    assert owner_of(cluster, f"s-{name}") == "admin"
    permits = cluster.output("permit_list")
    assert name not in [row["to"] for row in permits] and name in [row["by"] for row in permits]


@pytest.mark.parametrize(("job", "params"), DEPARTURES)
def test_permits_outlast_their_issuer_until_they_are_revoked(cluster, job, params):
    (name, service), (_, bystander) = leaver(cluster), leaver(cluster)
    warnings = str(cluster.exec(job, params, username=name).check().warnings)
    assert f"{name} has issued these permits, which still work" in warnings
    assert f"tiebeam permit revoke --by {name}" in warnings
    service.config_set("app/web/port", 1)
    cluster.cli("permit", "revoke", "--by", name)
    with pytest.raises(tiebeam.Forbidden):
        service.config_set("app/web/port", 2)
    bystander.config_set("app/web/port", 3)
    assert "no permit is by" in cluster.exec("permit_revoke", by=name).description


def test_a_permit_to_oneself_does_not_return_with_a_promotion(cluster):
    name, _ = leaver(cluster)
    for group in ("exausers", "exaadm", "exausers"):
        cluster.output("user_modify", username=name, group=group)
        assert name not in [row["to"] for row in cluster.output("permit_list")]


def test_a_revocation_takes_either_a_number_or_an_issuer(cluster):
    for params in ({}, {"permit": 1, "by": "admin"}):
        with pytest.raises(tiebeam.InvalidParameter):
            cluster.client.exec("permit_revoke", params)


def test_an_undo_that_removes_a_user_warns_too(cluster):
    name, _ = leaver(cluster)
    [created] = cluster.output("config_log", path=f"users/{name}", limit=1)
    warnings = str(cluster.exec("config_undo", revision=created["revision"]).check().warnings)
    assert "which still work" in warnings and f"s-{name}" in warnings
    cluster.output("schedule_resume", name=f"s-{name}", take_over=True)
    assert owner_of(cluster, f"s-{name}") == "admin"


@pytest.mark.parametrize("cancels", [False, True])
def test_revoking_a_token_names_or_cancels_its_waiting_jobs(cluster, cancels):
    later = {"not_before": datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=1)}
    name = f"leaked{next(_numbers)}"
    change = ("config_set", {"path": "app/late", "value": 1})
    with with_token(cluster, name) as client:
        job = client.start(*change, **later)
    other = cluster.client.start(*change, **later)
    revoked = cluster.exec("token_revoke", name=name, cancel_jobs=cancels).check()
    assert job in str(revoked.warnings) and other not in str(revoked.warnings)
    assert (cluster.client.result(job).name == "CANCELLED") == cancels
    assert not cluster.client.result(other).finished


def test_an_expired_token_is_a_problem_while_it_is_presented(cluster):
    def is_reported():
        return "still presented: 1" in problems(cluster, cluster.nodes[0])

    def present():
        header = {"Authorization": f"Bearer {token}"}
        answer = request(cluster, cluster.nodes[0], "GET", "", None, headers=header)
        return answer.status_code == 401 and is_reported()

    token = cluster.output("token_create", name="short", ttl_s=1)["token"]
    wait_for("a problem", present)
    cluster.output("token_create", name="unrelated")
    assert "short of admin has expired" in str(cluster.exec("token_list").warnings)
    cluster.output("token_create", name="short")
    assert not is_reported()


def test_a_permit_for_paths_is_a_problem_before_it_ends(cluster):
    permit = {"to": new_user(cluster)[0], "may": ["config_get"], "paths": ["app/web"]}
    for ttl_s in (3600, 14 * 86400 + 1, 30 * 86400):
        cluster.output("permit_issue", permit, ttl_s=ttl_s)
    expected = "permits for paths that expire within 14 days: 1."
    wait_for("a problem", lambda: expected in problems(cluster, cluster.nodes[0]))


def test_a_permit_limits_the_bytes_of_its_paths(cluster):
    name, holder = new_user(cluster)
    permit = {"to": name, "may": ["config_set"]}
    cluster.output("permit_issue", permit, paths=["app/a", "app/b"], bytes_max=1000)

    def write(path, size, **options):
        params = {"path": path, "value": "x" * size}
        return holder.exec("config_set", params, check=False, **options)

    write("app/a", 600).check()
    assert "`bytes_max` is 1000" in write("app/b", 600).description
    emptied = write("app/a", 0, confirm_within_s=3600).check()
    assert write("app/b", 600).name == "DECLINED"
    cluster.output("config_confirm", job_id=emptied.job_id)
    write("app/b", 600).check()
    cluster.output("permit_issue", permit, paths=["app/a"])
    write("app/a", 5000).check()
    write("app/b", 500).check()
    assert write("app/b", 501).name == "DECLINED"


def test_a_node_can_refuse_private_downloads_without_a_master(make_cluster):
    cluster = make_cluster(2)
    node, other = cluster.nodes
    for bucket in ("private", "public"):
        add_bucket(cluster, bucket, public=bucket == "public")
        put(cluster, node, f"{bucket}/a", b"a")
    other.kill9()
    node.wait_no_master()

    def status(bucket):
        return request(cluster, node, "GET", f"{bucket}/a").status_code

    assert status("private") == 200
    with (node.data / "tiebeamd.yaml").open("a") as settings:
        settings.write("\nfiles: {private_needs_master: true}\n")
    node.process.send_signal(signal.SIGHUP)
    wait_for("a refusal", lambda: status("private") == 503)
    assert status("public") == 200


def test_the_schedule_of_an_ordinary_user_is_taken_over_paused(cluster):
    name, client = new_user(cluster)
    trap = {"job": "schedule_remove", "params": {"name": "backup"}}
    client.exec("schedule_add", trap | {"name": "trap", "cron": "@yearly"})
    cluster.output("user_delete", username=name, take_over=True)
    assert cluster.client.config_get("schedules/trap/paused") is True
