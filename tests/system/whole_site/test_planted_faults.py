"""Each check of the oracle fails for a fault that is planted from outside, and no other does.

A plant is a generator that makes its fault, yields, and repairs it. Most change the site behind
the ledger's back, because the cluster would repair or report a fault that it can see.
"""

import base64
import contextlib
import shutil
import time

import pytest

from lab import buckets, nginx
from lab.seeds import dice
from whole_site import oracle
from whole_site.site import (
    BUCKET,
    BUCKET_LOGIN,
    DEADLINE,
    MARKER,
    SCHEDULE_SECONDS,
    open_small_site,
    open_whole_site,
)

pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]

PLANTS = []
# On a sound site these fail too, until the probe has had its effect.
SLOW_CHECKS = [oracle.service, oracle.writer, oracle.feed, oracle.schedules]


def fails(check, *words):
    def register(plant):
        PLANTS.append((contextlib.contextmanager(plant), check, words))

    return register


@fails(oracle.values, "app/planted")
def lost_value(site):
    site.set("app/planted", 1)
    site.cluster.client.config_delete("app/planted")
    yield
    site.set("app/planted", 1)


@fails(oracle.labels, "mail")
def wrong_label(site):
    site.cluster.output("node_label", nid=11, set={"role": "mail"})
    yield
    site.cluster.output("node_label", nid=11, delete=["role"])


@fails(oracle.downloads, "401")
def refused_download(site):
    site.cluster.output("bucket_modify", bucket_name=BUCKET, write_password=buckets.WRITER[1])
    yield
    site.cluster.output("bucket_modify", bucket_name=BUCKET, write_password=BUCKET_LOGIN[1])


@fails(oracle.copies, "n11")
def node_keeps_its_copies_elsewhere(site):
    node = site.nodes[0]
    folder = node.settings["files.folder"]
    node.settings["files.folder"] = folder.with_name("elsewhere")
    node.restart()
    node.settings["files.folder"] = folder
    site.upload()
    yield
    node.restart()


@fails(oracle.last_copies, "the planted file")
def deleted_last_copy(site):
    node, content = site.web_nodes()[0], b"# planted\n"
    site.ledger.last_copies["the planted file"] = content
    nginx.site_file(node).write_bytes(content)
    site.cluster.output("template_apply", name="nginx", force=True)
    oracle.expect(site, oracle.last_copies)
    shutil.rmtree(node.data / "replaced-files")
    yield
    site.ledger.last_copies.clear()


@fails(oracle.commits, "lacks 1 commits")
def lost_commit(site):
    number = min(site.ledger.commits.copy())
    site.database.sql(f"delete from numbers where n = {number}")
    yield
    site.database.insert(number, number)


@fails(oracle.writer)
def refused_commits(site):
    site.database.sql("alter table numbers add constraint planted check (false) not valid")
    yield
    site.database.sql("alter table numbers drop constraint planted")


def _other_template(site, **peers):
    site.cluster.output("template_set", site.template(**peers))
    yield
    site.cluster.output("template_set", site.template())


@fails(oracle.rendered, "planted")
def wrong_content(site):
    yield from _other_template(site, text="planted")


@fails(oracle.rendered, "is root:postgres 640")
def wrong_owner(site):
    yield from _other_template(site, owner="root")


@fails(oracle.rendered, "is nobody:postgres 644")
def wrong_mode(site):
    yield from _other_template(site, mode="0644")


@fails(oracle.served, "serves")
def no_reload(site):
    nothing = ["/bin/sh", "-c", "true"]
    site.cluster.output("template_set", site.template(), reload=nothing, verify=nothing)
    site.set_text()
    yield
    site.cluster.output("template_set", site.template())
    site.set_text()


@fails(oracle.service)
def revoked_token(site):
    token = {"username": "service", "name": "watch"}
    site.cluster.output("token_revoke", token)
    yield
    site.clients.token = site.cluster.output("token_create", token)["token"]


@fails(oracle.schedules, "no new run", "the active schedules")
def paused_schedule(site):
    site.cluster.output("schedule_pause", name="ticker")
    yield
    site.cluster.output("schedule_resume", name="ticker")


@fails(oracle.feed)
def refused_messages(site):
    site.receiver.status = 503
    yield
    site.receiver.status = 200
    site.cluster.output("feed_set", name="audit")


@fails(oracle.jobs_ended, "command_run has not ended")
def endless_job(site):
    job = site.cluster.start("command_run", argv=["/bin/sh", "-c", "sleep 1000"], nodes=11)
    yield
    site.cluster.client.cancel(job)


@fails(oracle.jobs_ran_once, "ran 2 times")
def repeated_run(site):
    shutil.copy(next(site.runs.glob("*.json")), site.runs / "planted.json")
    yield
    (site.runs / "planted.json").unlink()


@fails(oracle.resets, "the machine got")
def extra_reset(site):
    site.switch_machine()
    reset = site.ledger.resets.pop()
    yield
    site.ledger.resets.append(reset)


@fails(oracle.problems, "planted")
def failing_template(site):
    files = {f"{site.cluster.folder}/{{node}}/etc/planted": {"text": "{{ undefined }}"}}
    site.cluster.output("template_set", name="planted", files=files)
    yield
    site.cluster.output("template_remove", name="planted")


@fails(oracle.sign_on, "401")
def nobody_is_admitted(site):
    site.cluster.output("user_ldap_set", site.directory.settings(user_attribute="mail"))
    yield
    site.cluster.output("user_ldap_set", site.directory.settings())


@fails(oracle.secrets, "the log of n12")
def encoded_secret_in_a_log(site):
    log, leak = site.nodes[1].log_file, base64.b64encode(f"w:{MARKER}".encode())
    with log.open("ab") as file:
        file.write(leak)
    yield
    log.write_bytes(log.read_bytes().replace(leak, b""))


# No job erases a record, so this comes last.
@fails(oracle.secrets, "the records", "the bundle", "the job files", "the feed")
def secret_in_a_reason(site):
    site.cluster.client.config_set("app/leak", 1, reason=MARKER)
    yield


def wait_for_verdict(site, probe, check, words):
    until = time.monotonic() + DEADLINE
    while True:
        failed = oracle.verdict(site, probe)
        if list(failed) == [check.__name__] and all(word in str(failed) for word in words):
            return failed
        assert time.monotonic() < until, f"not only {check.__name__} with {words}: {failed}"
        time.sleep(2)


def test_each_check_fails_for_its_fault_and_no_other(tmp_path_factory):
    assert {check for _, check, _ in PLANTS} == set(oracle.CHECKS)
    with open_whole_site(tmp_path_factory.mktemp("c")) as site:
        for plant, check, words in PLANTS:
            oracle.settle(site)
            with plant(site):
                probe = oracle.Probe(site)
                if check in SLOW_CHECKS:
                    time.sleep(2 * SCHEDULE_SECONDS)
                failed = wait_for_verdict(site, probe, check, words)
                site.say(f"{plant.__name__}: {str(failed):.150}")


def test_the_check_of_losses_fails_if_voters_share_a_power_supply(tmp_path_factory, monkeypatch):
    """`status` cannot know that each voter takes the next one with it."""
    with open_small_site(tmp_path_factory.mktemp("c")) as site:
        oracle.settle(site)
        oracle.expect_a_spare_voter(site, dice())
        for node, neighbour in zip(site.voters, site.voters[1:] + site.voters[:1], strict=True):
            monkeypatch.setattr(node, "kill9", lambda n=node, m=neighbour: site.cut_power(n, m))
        [finding] = oracle.losses(site, dice(), limit=10)
        assert "status let 1 fail, but no write succeeds" in finding
