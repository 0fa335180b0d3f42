"""The cases of `test_scaling.py`. Each scenario starts on an empty cluster.

A stored list is one value of 64 KiB at most, which limits several of the sizes.
"""

import configparser
import functools
import hashlib
import json
import socket

from bmc_simulator.demo import write_catalog

from lab import databases, site
from lab.cluster import PASSWORD
from limits.scaling_meter import names, scenario

MAP = {"path": "app/m"}
SECRETS = MAP | {"schema": {"additionalProperties": {"secret": True, "type": "string"}}}
PATH_JOBS = [f"config_{verb}" for verb in ("get", "set", "merge", "log", "diff", "blame", "undo")]
PROGRAM = {"what": "program", "as": {"argv": ["/bin/true"], "acts": True}}
database_site = functools.partial(databases.open_site, size=1)


def filled(size, value):
    return MAP | {"value": dict.fromkeys(names(size), value)}


def read_history(meter, revision, **options):
    meter("config_diff", {"from": revision - 1, "to": revision}, **options)
    meter("config_blame", MAP, **options)
    meter("config_log", MAP, **options)
    meter("config_get of an old revision", MAP | {"revision": revision - 1}, **options)


@scenario(500, config_set="value", config_merge="value")
def values(meter, size):
    """`config_blame` shows 5,000 values at most."""
    first = meter("config_set of a new map", filled(size, "a")).revision
    meter("config_set of each value", filled(size, "b"))
    merged = meter("config_merge", filled(size, "c")).revision
    read_history(meter, merged)
    meter("what_happened", {"about": "app/m"})
    meter("config_set of an empty map", {"path": "app/to", "value": {}})
    meter("config_promote", {"revision": merged, "from": "app/m", "to": "app/to"})
    meter("config_undo", {"revision": merged})
    meter("config_rollback", {"revision": first})
    removed = meter("config_merge of nulls", filled(size, None)).revision
    meter("config_undo of removals", {"revision": removed})
    meter("config_delete", MAP)
    meter("config_set of a list", MAP | {"value": names(size)})


@scenario(500)
def plans_and_confirmations(meter, size):
    meter.run("config_set", filled(size, "a"))
    plan = meter("config_merge, dry run", filled(size, "b"), dry_run=True)
    meter("config_merge by plan", {}, plan=plan.job_id)
    change = meter("config_merge to be confirmed", filled(size, "c"), confirm_within_s=3600)
    meter("config_confirm", {"job_id": change.job_id})
    change = meter("config_set to be confirmed", filled(size, "d"), confirm_within_s=3600)
    others = MAP | {"value": dict.fromkeys(names(size, "other{}"), "a")}
    meter("config_merge beside an unconfirmed change", others)
    meter("config_revert", {"job_id": change.job_id})


@scenario(300)
def secrets(meter, size):
    meter.run("config_schema_set", SECRETS)
    first = meter("config_set", filled(size, "a")).revision
    shown = meter("config_get", MAP).output
    meter("config_get with reveal", MAP | {"reveal": True})
    meter("config_set of commitments", MAP | {"value": shown})
    plan = meter("config_merge, dry run", filled(size, "b"), dry_run=True)
    merged = meter("config_merge by plan", filled(size, "b"), plan=plan.job_id).revision
    read_history(meter, merged)
    meter("config_undo", {"revision": merged})
    meter("config_rollback", {"revision": first})
    change = meter("config_merge to be confirmed", filled(size, "c"), confirm_within_s=3600)
    meter("config_revert", {"job_id": change.job_id})
    meter("config_schema_set", MAP | {"schema": SECRETS["schema"] | {"type": "object"}})


@scenario(100, **dict.fromkeys(["config_set", "config_merge", "config_change"], "secrets plain"))
def answers_for_likely_secrets(meter, size):
    value = dict.fromkeys(names(size, "n{}_token"), "a")
    for job in ("config_set", "config_merge", "config_change"):
        for answer in ("secrets", "plain"):
            path = f"app/{job}/{answer}"
            one, several = {"path": path, "value": value}, {"set": {path: value}}
            params = several if job == "config_change" else one
            meter(f"{job} with {answer}", params | {answer: [f"{path}/{key}" for key in value]})
    meter("config_move", {"from": "app/config_set/secrets", "to": "app/moved"})


@scenario(100, config_schema_set="schema")
def schema_with_many_properties(meter, size):
    properties = dict.fromkeys(names(size), {"type": "string"})
    meter("config_schema_set", MAP | {"schema": {"properties": properties}})
    meter("config_set", filled(size, "a"))
    merged = meter("config_merge", filled(size, "b")).revision
    meter("config_undo", {"revision": merged})
    properties = dict.fromkeys(names(size), {"secret": True})
    hidden = {"path": "app/hidden"}
    meter("config_schema_set with secrets", hidden | {"schema": {"properties": properties}})
    meter("config_set of secrets", filled(size, "a") | hidden)


@scenario(500)
def schema_for_a_list(meter, size):
    schema = {"uniqueItems": True, "items": {"enum": names(size)}}
    meter("config_schema_set", MAP | {"schema": schema})
    meter("config_set of unique items from an enum", MAP | {"value": names(size)})


@scenario(300, permit_issue="paths")
def holder_of_paths(meter, size):
    holder = meter.holder()
    meter.run("config_set", filled(size, "a"))
    paths = [*names(size, "app/a{}"), "app/m", "app/s"]
    meter("permit_issue", {"to": "holder", "may": PATH_JOBS, "paths": paths, "reveal": True})
    meter("permit_list", {}, by=holder)
    merged = meter("config_merge", filled(size, "b"), by=holder).revision
    read_history(meter, merged, by=holder)
    meter("config_undo", {"revision": merged}, by=holder)
    meter.run("config_schema_set", SECRETS | {"path": "app/s"})
    meter("config_set of secrets", filled(size, "a") | {"path": "app/s"}, by=holder)


@scenario(300, template_set="reads check reload verify")
def templates(meter, size):
    meter.run("config_set", filled(size, "a"))
    text = "{% for key, value in app.m.items() %}{{ key }}={{ value }}\n{% endfor %}"
    files = {f"{meter.cluster.folder}/etc/file": {"text": text}}
    template = {"name": "t", "files": files, "auto": False}
    commands = dict.fromkeys(["check", "reload", "verify"], ["/bin/true", *names(size)])
    meter("template_set with long commands", template | commands | {"reads": ["app/m"]})
    meter("template_set with many reads", template | {"reads": names(size, "app/m/k{}")})
    meter.run("template_apply", {"name": "t"})
    meter("config_merge below a template", filled(size, "b"))
    meter("template_apply, dry run", {"name": "t"}, children=True, dry_run=True)
    meter("template_list", {})


@scenario(500, command_run="argv env env_public", feed_set="what", node_info="nid")
def commands_and_feeds(meter, size):
    meter("command_run with arguments", {"argv": ["/bin/true", *names(size)]}, children=True)
    command = {"argv": ["/bin/true"], "env": {name: f"value-{name}" for name in names(size)}}
    meter("command_run with secret variables", command, children=True)
    meter("command_run with public variables", command | {"env_public": names(size)}, children=True)
    meter("feed_set", {"name": "f", "as": "lines", "to": "file", "what": {"users": names(size)}})
    meter("node_info with a repeated name", {"nid": ["n11"] * size})


@scenario(
    100,
    user_create="additional_groups authorized_keys",
    user_modify="additional_groups add_groups authorized_keys remove_groups",
)
def users(meter, size):
    for at, name in enumerate(names(size)):
        meter.admin.exec("group_create", {"groupname": name, "groupid": 5000 + at})
    lists = {"additional_groups": names(size), "authorized_keys": names(size, "ssh-rsa AAAA k{}")}
    for at, (field, items) in enumerate(lists.items()):
        user = {"username": f"u{at}", field: items}
        meter(f"user_create with {field}", user | {"userid": 3000 + at, "group": "exausers"})
        change = meter(f"user_modify of {field}", user | {field: items[1:]})
        meter(f"config_undo of {field}", {"revision": change.revision})
    for field in ("add_groups", "remove_groups"):
        meter(f"user_modify with {field}", {"username": "u1", field: names(size)})


def addresses(size):
    return [f"127.200.{at // 250}.{1 + at % 250}" for at in range(size)]


def closed_port(meter):
    """A port that is bound without listening, so that no probe reaches another program."""
    claim = meter.enter_context(socket.socket())
    claim.bind(("", 0))
    return claim.getsockname()[1]


def inventory(meter, size):
    """Devices whose BMCs refuse connections. Their names do not fold into ranges."""
    meter.run("credential_set", {"name": "bmc", "user": "ops", "secret": PASSWORD})
    port = closed_port(meter)
    entries = {
        f"r{at}n{at}": {"address": host, "bmc": {"address": f"{host}:{port}", "credential": "bmc"}}
        for at, host in enumerate(addresses(size))
    }
    return {"devices": list(entries)}, {"format": "yaml", "text": json.dumps(entries)}


@scenario(
    400,
    device_import="only",
    device_set="devices",
    device_list="devices",
    device_hold="devices",
    device_release="devices",
    device_remove="devices",
)
def registry(meter, size):
    devices, file = inventory(meter, size)
    meter("device_import", file | {"only": devices["devices"]})
    meter("device_import of known devices", file)
    plan = meter("device_set, dry run", devices | {"groups": ["a"]}, dry_run=True)
    meter("device_set by plan", {}, plan=plan.job_id)
    change = meter("device_set to be confirmed", devices | {"groups": ["b"]}, confirm_within_s=3600)
    meter("config_revert", {"job_id": change.job_id})
    meter("device_list", devices)
    meter("device_list with labels", devices | {"details": True})
    meter("device_hold", devices | {"why": "on loan"})
    meter("device_release", devices)
    meter("device_remove", devices)


def usual_definition(size, text):
    """`size` values and devices, and a tenth as many entries of each other section."""
    few, secret = names(size // 10), {"password": {"secret": True}}
    values = dict.fromkeys(names(10), text)
    schedule = {"cron": "0 3 29 2 *", "job": "device_list"}
    definition = {
        "groups": {name: {"groupid": 5000 + at} for at, name in enumerate(few)},
        "users": {
            name: {"userid": 5000 + at, "group": name, "authorized_keys": [f"ssh-rsa AAAA {text}"]}
            for at, name in enumerate(few)
        },
        "schemas": {f"app/{name}": {"properties": secret} for name in few},
        "values": {f"app/{name}": values | {"password": {"$secret": name}} for name in few},
        "credentials": {name: {"user": text, "secret": {"$secret": name}} for name in few},
        "devices": {f"r{at}n{at}": {"labels": {"rack": text}} for at in range(size)},
        "templates": {
            name: {"files": {f"/etc/{name}": {"text": text}}, "auto": False} for name in few
        },
        "schedules": dict.fromkeys(few, schedule | {"params": {"devices": f"rack={text}"}}),
        "permits": [{"to": name, "may": ["config_get"], "paths": [f"app/{text}"]} for name in few],
    }
    return {"definition": definition, "secrets": dict.fromkeys(few, f"secret-{text}")}


@scenario(60, cluster_apply="definition secrets", cluster_diff="definition secrets")
def definitions(meter, size):
    meter("cluster_apply of new entries", usual_definition(size, "a"))
    meter("cluster_apply of equal entries", usual_definition(size, "a"))
    meter("cluster_diff", usual_definition(size, "b"))
    meter("cluster_apply of changed entries", usual_definition(size, "b"))
    exported = meter("cluster_export", {}).output
    empty = {section: type(exported[section])() for section in exported if section != "cluster"}
    empty["users"] = {"admin": exported["users"]["admin"]}
    meter("cluster_apply that prunes", {"definition": empty, "prune": True})


@scenario(400)
def inventory_formats(meter, size):
    files = {
        "csv": ["name,rack", *names(size, "n{0}.invalid,r{0}")],
        "ansible": names(size, "[g{0}]\nn{0}.invalid"),
        "slurm": names(size, "NodeName=n{0}.invalid Features=g{0}"),
        "clustershell": names(size, "g{0}: n{0}.invalid"),
        "genders": names(size, "n{0}.invalid g{0},rack=r{0}"),
        "pdsh": names(size, "n{}.invalid"),
        "hosts": [f"{host} n{at} a{at}" for at, host in enumerate(addresses(size))],
    }
    for form, lines in files.items():
        meter(
            f"device_import of {form}, dry run",
            {"format": form, "text": "\n".join(lines)},
            dry_run=True,
        )


@scenario(
    300,
    device_set="also checks groups labels outlets ssh want",
    device_define="as",
    device_import="groups",
)
def fields_of_a_device(meter, size):
    meter.run("credential_set", {"name": "pdu", "user": "ops", "secret": PASSWORD})
    meter.run(
        "device_set",
        {"devices": "p", "address": "p.invalid", "pdu": {"kind": "apc", "credential": "pdu"}},
    )
    fields = {
        "also": names(size),
        "groups": names(size),
        "labels": dict.fromkeys(names(size), "a"),
        "outlets": [f"p:{at + 1}" for at in range(size)],
        "ssh": {"reboot": names(size)},
        "checks": names(size, "df:/{}"),
        "want": dict.fromkeys(names(size, "df:/{}"), ">1"),
    }
    device = {"devices": "d", "address": "127.0.0.1"}
    for field, value in fields.items():
        meter(f"device_set of {field}, dry run", device | {field: value}, dry_run=True)
    file = {"format": "pdsh", "text": "d.invalid", "groups": names(size)}
    meter("device_import with groups, dry run", file, dry_run=True)
    meter("device_define", {"what": "profile", "name": "default", "as": {"want": fields["want"]}})
    meter.run("device_set", device)
    meter("device_status with many conditions in want", {"devices": "d"})


@scenario(40, device_set="ladder", device_reboot="ladder", permit_issue="may")
def programs(meter, size):
    for name in names(size):
        meter.admin.exec("device_define", PROGRAM | {"name": name})
    device = {"devices": "d", "ladder": names(size, "program:k{}")}
    meter("device_set", device | {"address": "127.0.0.1"})
    meter("device_reboot, dry run", device, dry_run=True)
    meter(
        "permit_issue",
        {"to": "group:exausers", "devices": "d", "may": names(size, "device_run/k{}")},
    )


@scenario(
    200,
    device_status="devices where",
    device_trust="devices",
    device_discover="addresses",
    device_power="devices",
    device_reboot="devices",
    device_run="devices",
    permit_issue="devices",
    right_check="params",
)
def probes_and_previews(meter, size):
    devices, file = inventory(meter, size)
    meter.run("device_import", file)
    meter.run("device_define", PROGRAM | {"name": "p"})
    status = devices | {"checks": ["bmc"], "max_age_s": 0}
    meter("device_status", status)
    meter("device_status with alternatives", status | {"where": {"device": devices["devices"]}})
    meter("device_trust of closed ports", devices, ends="FAILED")
    scan = {"addresses": addresses(size), "port": closed_port(meter), "credentials": ["bmc"]}
    meter("device_discover", scan)
    meter("firmware_status", devices)
    meter("device_power, dry run", devices | {"to": "on"}, dry_run=True)
    meter("device_reboot, dry run", devices, dry_run=True)
    meter("device_run, dry run", devices | {"program": "p"}, dry_run=True)
    holder = meter.holder()
    meter("permit_issue", devices | {"to": "holder", "may": ["device_reboot"]})
    meter("right_check by a holder", {"job": "device_reboot", "params": devices}, by=holder)
    meter("device_status by a holder", status, by=holder)
    meter("device_reboot by a holder, dry run", devices, by=holder, dry_run=True)


@scenario(200)
def devices_on_outlets(meter, size):
    meter.run("credential_set", {"name": "pdu", "user": "ops", "secret": PASSWORD})
    pdu = {"kind": "apc", "credential": "pdu", "port": closed_port(meter)}
    entries = dict.fromkeys(names(size // 20, "p{}"), {"address": "127.0.0.1", "pdu": pdu})
    for at, host in enumerate(addresses(size)):
        entries[f"k{at}"] = {"address": host, "outlets": [f"p{at // 20}:{1 + at % 20}"]}
    meter("device_import", {"format": "yaml", "text": json.dumps(entries)})
    meter("device_reboot, dry run", {"devices": names(size)}, dry_run=True)


@scenario(40)
def child_jobs(meter, size):
    """The program's time is left out, because it is the same for each device."""
    devices, file = inventory(meter, size)
    meter.run("device_import", file)
    meter.run("device_define", PROGRAM | {"name": "p"})
    call = devices | {"program": "p"}
    plan = meter.run("device_run", call, dry_run=True)
    meter("device_run by plan", call, plan=plan.job_id)
    holder = meter.holder()
    meter.run("permit_issue", devices | {"to": "holder", "may": ["device_run"], "uses": size})
    meter("device_run by a holder", call, by=holder)


@scenario(
    20,
    site.open_site,
    firmware_status="devices",
    firmware_update="devices",
    firmware_snapshot_create="devices",
    firmware_full_update="neighbours",
)
def firmware_of_a_fleet(meter, size):
    """The simulated BMCs cost more than the daemon, which keeps this fleet small."""
    bmcs = [meter.site.farm.add(name, targets={"PSU": "1.0"}) for name in names(size)]
    devices = {"devices": meter.site.register(bmcs)}
    image = meter.site.image("PSU", "2.0")
    meter("device_trust", devices)
    meter("firmware_status", devices)
    meter("firmware_snapshot_create", devices | {"name": "s"})
    plan = meter("firmware_update, planning", devices | {"no_way_back": True})
    assert plan.output["counts"]["ready"] == size
    rows = [{"target": "PSU", "image": image, "shared": True}]
    call = {"device": "k0", "rows": rows, "neighbours": names(size)[1:], "no_way_back": True}
    meter(
        "firmware_full_update with neighbours and returns",
        call,
        until=lambda: "held:" not in meter.published_file.read_text(),
    )


@scenario(
    300,
    site.open_site,
    firmware_image_load="fields models",
    firmware_image_set="fields",
    firmware_status="targets",
    firmware_update="targets",
    firmware_full_update="rows",
)
def firmware_lists(meter, size):
    meter.site.machine("m", targets={"PSU": "1.0"})
    write_catalog(meter.site.depot)
    meter(
        "firmware_image_load of a catalog",
        {"from": "Catalog.xml", "models": [*names(size), "R750"]},
        children=True,
    )
    for image in ("first", "second"):
        (meter.site.depot / image).write_text(image)
        fits = {"models": names(size, image + "{}"), "targets": ["PSU"]}
        call = {"from": image, "image": image, "fields": {"version": "2.0", "fits": fits}}
        meter(f"firmware_image_load of a {image} file", call)
    meter("firmware_image_set", {"image": "first", "fields": {"tags": names(size)}})
    image = meter.site.image("PSU", "3.0")
    targets = {"devices": "m", "targets": [*names(size), "PSU"]}
    meter("firmware_status", targets)
    meter("firmware_update, planning", targets | {"no_way_back": True})
    rows = [{"target": name, "image": image} for name in names(size)]
    meter("firmware_full_update with rows, dry run", {"device": "m", "rows": rows}, dry_run=True)


def multiply_backup(store, size):
    """Lists the one backup `size` times in pgBackRest's index, as real ones would take minutes."""
    file = next(store.rglob("backup.info"))
    index = configparser.ConfigParser(delimiters="=", interpolation=None, strict=False)
    index.read(file)
    del index["backrest"]["backrest-checksum"]
    backup = json.loads(index["backup:current"].popitem()[1])
    index.optionxform = str
    index["backup:current"] = {}
    for at in range(size):
        backup["backup-annotation"]["bid"] = str(at + 1)
        index["backup:current"][f"20200101-{at:06}F"] = json.dumps(backup, separators=",:")
    content = {
        name: {key: json.loads(text) for key, text in index[name].items()}
        for name in index.sections()
    }
    checksum = hashlib.sha1(json.dumps(content, separators=",:").encode()).hexdigest()
    index["backrest"]["backrest-checksum"] = json.dumps(checksum)
    with file.open("w") as out:
        index.write(out, space_around_delimiters=False)


@scenario(
    200,
    database_site,
    db_create="params",
    db_configure="params params_add params_delete",
    db_backups_delete="backup_list",
)
def database(meter, size):
    """PostgreSQL has about 350 parameters, so their lists have a tenth of the size."""
    shop, settings = {"db_name": "shop"}, names(size // 10, "site.k{}=1")
    volume = {"name": "pg", "type": "data", "disk": "disk1", "size": "512 MiB", "redundancy": 1}
    meter.run("st_volume_create", volume | {"nodes": [11]})
    new = {"data_volume_name": "pg", "mem_size": "64 MiB", "nodes": [11], "num_active_nodes": 1}
    slow = {"children": True, "once": True}
    meter("db_create", shop | new | {"params": settings}, **slow)
    for field in ("params", "params_add", "params_delete"):
        meter(f"db_configure of {field}, dry run", shop | {field: settings}, dry_run=True, **slow)
    store = meter.site.add_directory_store()
    meter.run("db_backup_start", shop | {"backup_volume_name": "depot", "level": 0})
    multiply_backup(store, size)
    backups = meter("db_backup_list", shop).output
    assert len(backups) == size
    # The last check declines the call, after each id was looked up. The rest is pgBackRest's work.
    call = shop | {"backup_list": [backup["id"] for backup in backups]}
    result = meter("db_backups_delete, up to the last check", call, ends="DECLINED")
    assert "no full backup" in str(result), result
