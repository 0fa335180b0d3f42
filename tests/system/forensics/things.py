"""How a thing of each kind is made and deleted."""

import io
import tarfile
from dataclasses import dataclass

from lab import buckets
from lab.bmcs import image_bytes
from lab.cluster import Node, new_id, own_address
from lab.plugins import write_plugin
from lab.records import wait_for_record

# Only a daemon can make these, apart from the group.
MAIN_KINDS = ("node", "group", "token", "plugin", "image", "snapshot")
# Each of these also has a row in `daemon/jobs/src/tests/answers/kinds.rs`.
FURTHER_KINDS = (
    *("path", "user", "permit", "schedule", "template", "feed", "credential", "profile", "program"),
    *("device", "vcenter", "volume", "database", "remote_volume", "file", "schema", "setting"),
)
KINDS = MAIN_KINDS + FURTHER_KINDS
SETTINGS = {"kept": "deadline_s", "gone": "commit_wait_ms", "never": "never"}


@dataclass
class Thing:
    name: str
    # The user, job and reason of its last change.
    facts: tuple


def name_of(kind, word):
    """The name of the thing that is `kept` or `gone`, or was `never` made."""
    name = f"{word}-{kind.replace('_', '-')}"
    return {
        "path": f"app/{name}",
        "schema": f"app/{name}",
        "token": f"holder/{name}",
        "file": f"models/v1/{name}",
        "plugin": f"{word}plugin",
        "setting": f"jobs.{SETTINGS[word]}",
        "permit": "99999",
    }.get(kind, name)


def make_things(site, alice, bob, kinds, recipes_of):
    """Alice makes two things of each kind, and Bob deletes one. Returns them by word and kind."""
    things, deletions = {}, []
    for word in ("kept", "gone"):
        recipes = recipes_of(site, word, {kind: name_of(kind, word) for kind in kinds})
        for kind in kinds:
            (job, deleting_job), key, fields, *deleting_fields = recipes[kind]
            name, reason = name_of(kind, word), f"order {new_id()}"
            made = alice.exec(job, key | fields, reason=reason)
            if kind == "permit":
                name, key = str(made.output["permit"]), {"permit": made.output["permit"]}
            things[word, kind] = Thing(name, ("alice", made.job_id, reason))
            if word == "gone":
                deletions.append((kind, deleting_job, key | dict(*deleting_fields)))
    for kind, job, params in reversed(deletions):
        reason = f"cleanup {new_id()}"
        things["gone", kind].facts = ("bob", bob.exec(job, params, reason=reason).job_id, reason)
    wait_for_record(site.cluster, things["gone", kinds[0]].facts[1])
    return things


def main_recipes(site, word, name):
    """For each kind: its two jobs, the parameters of both, of the first, and of the second."""
    cluster = site.cluster
    image = {"component": "psu", "version": "2.0", "fits": {"models": [word], "targets": ["PSU"]}}
    (site.depot / f"{word}.bin").write_bytes(image_bytes("PSU", word, "none", 2000))
    return {
        "node": (("node_suspend", "node_remove"), {"nid": _join(cluster, name["node"])}, {}),
        "group": (
            ("group_create", "group_delete"),
            {"groupname": name["group"]},
            {"groupid": new_id()},
        ),
        "token": (
            ("token_create", "token_revoke"),
            {"username": "holder", "name": f"{word}-token"},
            {},
        ),
        "plugin": (
            ("plugin_add", "plugin_remove"),
            {},
            {"file": upload_plugin(cluster, name["plugin"], "1", "true")},
            {"plugin_name": name["plugin"]},
        ),
        "image": (
            ("firmware_image_load", "firmware_image_delete"),
            {"image": name["image"]},
            {"from": f"{word}.bin", "fields": image},
        ),
        "snapshot": (
            ("firmware_snapshot_create", "firmware_snapshot_delete"),
            {"name": name["snapshot"]},
            {"devices": site.machine().name},
        ),
    }


def further_recipes(site, word, name):
    cluster = site.cluster
    files = {f"{cluster.nodes[0].folder}/etc/{word}.conf": {"text": word}}
    return {
        "path": (("config_set", "config_delete"), {"path": name["path"]}, {"value": 1}),
        "user": (
            ("user_create", "user_delete"),
            {"username": name["user"]},
            {"userid": new_id(), "group": "exausers"},
        ),
        "permit": (
            ("permit_issue", "permit_revoke"),
            {},
            {"to": "holder", "may": ["config_get"], "paths": f"app/{word}"},
        ),
        "schedule": (
            ("schedule_add", "schedule_remove"),
            {"name": name["schedule"]},
            {"cron": "0 3 29 2 *", "job": "node_list"},
        ),
        "template": (
            ("template_set", "template_remove"),
            {"name": name["template"]},
            {"files": files, "nodes": [11]},
        ),
        "feed": (
            ("feed_set", "feed_remove"),
            {"name": name["feed"]},
            {"as": "lines", "to": "file"},
        ),
    } | _recipes_for_machines_and_data(site, word, name)


def _recipes_for_machines_and_data(site, word, name):
    volume = {"type": "data", "disk": "disk1", "size": "512 MiB", "redundancy": 1, "nodes": [11]}
    database = {"mem_size": "64 MiB", "nodes": [11], "num_active_nodes": 1, "auto_start": False}
    define = ("device_define", "device_undefine")
    return {
        "credential": (
            ("credential_set", "credential_remove"),
            {"name": name["credential"]},
            {"user": "ops", "secret": "of-the-credential"},
        ),
        "profile": (define, {"what": "profile", "name": name["profile"]}, {"as": {"up_s": 5}}),
        "program": (
            define,
            {"what": "program", "name": name["program"]},
            {"as": {"argv": ["/bin/true"]}},
        ),
        "device": (
            ("device_set", "device_remove"),
            {"devices": name["device"]},
            {"bmc": {"address": own_address()}},
        ),
        "vcenter": (
            ("vcenter_set", "vcenter_remove"),
            {"name": name["vcenter"]},
            {"address": own_address(), "credential": "bmc"},
        ),
        "volume": (
            ("st_volume_create", "st_volume_delete"),
            {},
            volume | {"name": name["volume"]},
            {"vname": name["volume"]},
        ),
        "database": (
            ("db_create", "db_delete"),
            {"db_name": name["database"]},
            database | {"data_volume_name": name["volume"]},
        ),
        "remote_volume": (
            ("remote_volume_add", "remote_volume_remove"),
            {"remote_volume_name": name["remote_volume"]},
            {"vol_type": "file", "url": f"file://{site.depot}/{word}"},
        ),
        "file": (("file_put", "file_delete"), {"path": name["file"]}, {"content": word}),
        "schema": (
            ("config_schema_set", "config_schema_set"),
            {"path": name["schema"]},
            {"schema": {"type": "integer"}},
            {"schema": None},
        ),
        "setting": (
            ("general_settings", "general_settings"),
            {},
            {"changes": {"jobs": {SETTINGS[word]: 777}}},
            {"changes": {"jobs": {SETTINGS[word]: None}}},
        ),
    }


def _join(cluster, name):
    """Returns the id of a new learner. It is far from the ids of permits."""
    node = Node(cluster.folder, 800 + len(cluster.nodes))
    node.name = name
    cluster.nodes.append(node)
    token = cluster.output("node_token", role="learner")["token"]
    node.create("join", "--master", cluster.master().address, "--token", "-", stdin=token)
    node.start()
    cluster.output("node_wait_ready", nids=[node.id])
    return node.id


def upload_plugin(cluster, name, version, script):
    """Stores a plug-in with the job `NAME_run`, and returns the path for `plugin_add`."""
    job = {"kind": "act", "script": script, "nodes": [11]}
    archive, path = io.BytesIO(), f"{name}-{version}.tar"
    with tarfile.open(fileobj=archive, mode="w") as tar:
        for file in write_plugin(cluster.folder, name, version, run=job).iterdir():
            tar.add(file, file.name)
    upload = {"auth": buckets.ADMIN, "content": archive.getvalue()}
    answer = buckets.request(cluster, cluster.nodes[0], "PUT", f"plugins/{path}", **upload)
    assert answer.is_success, answer.text
    return path
