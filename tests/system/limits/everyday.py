"""The everyday commands, and the small and the large cluster in which they are measured."""

import json
from dataclasses import dataclass

from lab.cluster import own_address
from lab.records import wait_for_record
from lab.team import issue_permits
from limits.grown import SCHEMA
from limits.load import Rpc, make_changes

WEB = {"host": "web.example.org", "port": 80, "workers": 8}


def add_subjects(cluster):
    """Makes what the rows name. Returns the clients by user, and the last change."""
    clients = {"admin": cluster.client} | issue_permits(cluster)
    layers = {"base": WEB, "staging": {"host": "db2"}, "prod": {"host": "db7"}}
    cluster.client.config_set("app", dict.fromkeys(["web", "old", "back", "shop"], WEB))
    cluster.client.config_set("app/chat", layers)
    for path in ("app/licence", "app/mail/password", "app/shop/password"):
        cluster.client.config_set(path, "first-secret", secret=True)
    # Two rows probe a device, so that has a closed port on a loopback address of this process.
    cluster.output("device_set", devices=["idle", "spare"], address=f"{own_address()}:9")
    return clients, cluster.client.config_set("app/old/port", 4711)


def add_neighbours(cluster, scale):
    """All of this comes after the subjects, so a question about them has to pass over it."""
    rpc, host = Rpc(cluster), own_address()

    def each(job, count, params_of):
        rpc.exec_many(job, range(round(count * scale)), params_of)

    def service(n):
        values = {f"item{at:03}": f"{n * at:040}" for at in range(150)}
        return {"path": f"app/s{n}", "value": values | {"password": f"password of s{n}"}}

    def device(n):
        place = {"groups": [f"g{n % 50}"], "labels": {"rack": f"r{n // 40}"}}
        return place | {"address": f"{host}:{10_000 + n}"}

    account = {"group": "exausers", "password": "*"}
    # Only a leap year has this day.
    schedule = {"cron": "0 0 29 2 *", "job": "cluster_info"}
    each("user_create", 500, lambda n: account | {"username": f"u{n}", "userid": 20_000 + n})
    each("config_schema_set", 300, lambda n: {"path": f"app/s{n}", "schema": SCHEMA})
    each("config_set", 300, service)
    each("permit_issue", 300, lambda n: {"to": f"u{n}", "may": ["team"], "paths": [f"app/s{n}"]})
    each("schedule_add", 200, lambda n: schedule | {"name": f"t{n}"})
    devices = {f"d{n:04}": device(n) for n in range(round(5000 * scale))}
    cluster.output("device_import", format="yaml", text=json.dumps(devices))
    make_changes(cluster, range(round(50_000 * scale)))
    wait_for_record(cluster, cluster.client.config_set("app/counters/last", 0).job_id)


@dataclass
class Row:
    """One command. A call is a job or a method with its YAML, or a line of HTTP.

    In each text, `$n` is a new number, `$now` the time, and `$file` a file with the text `file`.
    `$revision` and `$job` are those of the unmeasured calls `before`, and `$previous` is the
    revision before that. `$old` and `$old_job` are the last change before the neighbours came.
    The answer must contain `shows`, and the call must make a revision exactly if it `writes`.
    """

    name: str
    words: str = ""
    call: str = ""
    shows: str = "$n"
    writes: bool = False
    before: str = ""
    file: str = ""
    user: str = "admin"


def history(name, *texts, **more):
    return Row(f"history:{name}", *texts, **more)


def write(name, *texts, **more):
    return Row(name, *texts, writes=True, **more)


def change(path):
    return f"config_set {{path: {path}, value: $n}}"


def merge_rows(suffix, first=""):
    """The changes whose cost a schema at `app` could raise."""
    patch = "{web: {port: $n}}"
    rows = [
        write("set", "config set app/web/port $n", change("app/web/port")),
        write(
            "merge",
            f"config_merge app --value '{patch}'",
            f"config_merge {{path: app, value: {patch}}}",
        ),
        write("import", "config import $file --path app --yes", file=patch),
        write(
            "new_secret",
            "config set app/keys/k$n secret-$n --secret",
            "config_set {path: app/keys/k$n, value: secret-$n, secrets: [app/keys/k$n]}",
            "sha256:",
        ),
        write(
            "undo",
            "config undo last --yes",
            "config_undo {revision: $revision}",
            before=change("app/web/port"),
        ),
    ]
    for row in rows:
        row.name += suffix
        row.before = "\n".join(filter(None, [first, row.before]))
    return rows


HOST, LAYERS = WEB["host"], "app/chat/base app/chat/prod"
APP_SCHEMA = "config_schema_set {path: app, schema: {properties: {licence: {secret: true}}}}"
DEFINITION = "{values: {app/web: {port: $n}}}"

# Questions to the history come first, while that of the small cluster is short.
ROWS = [
    history("log", "config log app/old", "config_log {path: app/old}", "$old_job"),
    history("blame", "config blame app/old", "config_blame {path: app/old}", "$old_job"),
    history(
        "get_revision",
        "config get app/old --revision $old",
        "config_get {path: app/old, revision: $old}",
        "4711",
    ),
    history(
        "of_value", "what-happened app/old/port", "what_happened {about: app/old/port}", "4711"
    ),
    history("of_device", "what-happened idle", "what_happened {about: idle}", "device_set"),
    history("of_user", "what-happened emil", "what_happened {about: emil}", "user_create"),
    # The default period of an hour has all changes of the neighbours. This one has none of them.
    *(
        history(
            f"of_{kind}_since",
            f"what-happened {name} --since $now",
            f"what_happened {{about: {name}, since: '$now'}}",
            name,
        )
        for kind, name in {"device": "idle", "user": "emil"}.items()
    ),
    history("show", "show $old_job", "job_info $old_job", "4711"),
    history("team_log", "config log app/shop", "config_log {path: app/shop}", "admin", user="dana"),
    history("list", "history", "job_history {limit: 20}", "$job", before=change("app/web/port")),
    history("diff", "config diff", "config_diff {from: $previous}", before=change("app/web/port")),
    history(
        "rollback",
        "config rollback $old app/back --yes",
        "config_rollback {revision: $old, path: app/back}",
        before=change("app/back/port"),
        writes=True,
    ),
    history(
        "promote",
        "config promote $job --from app/chat/staging --to app/chat/prod --yes",
        "config_promote {revision: $revision, from: app/chat/staging, to: app/chat/prod}",
        before=change("app/chat/staging/workers"),
        writes=True,
    ),
    Row("status", "status", "cluster_info {}", "test"),
    Row("get", "config get app/web", "config_get {path: app/web}", HOST),
    Row("keys", "config keys", "config_get {depth: 1}", "devices"),
    Row("get_depth", "", "config_get {path: app/chat, depth: 1}", "staging"),
    Row(
        "get_merged",
        f"config get {LAYERS}",
        "values {paths: [app/chat/base, app/chat/prod]}",
        "db7",
    ),
    Row("diff_paths", f"config diff {LAYERS}", shows="db7"),
    Row("export_docker", "config export app/web --format docker", shows=f"={HOST}"),
    Row(
        "reveal",
        "config get app/licence --reveal",
        "values {paths: [app/licence], reveal: true}",
        "first-secret",
    ),
    Row(
        "render",
        "render $file --state $file.state",
        before=change("app/web/port"),
        file="{reads: [app/web], files: {$file.out: {text: '{{ app.web.port }}'}}}",
    ),
    Row(
        "cluster_diff",
        "cluster diff $file",
        f"cluster_diff {{definition: {DEFINITION}}}",
        file=DEFINITION,
    ),
    Row(
        "right_check",
        "right check config_set --params '{path: app/shop/port, value: 1}'",
        "right_check {job: config_set, params: {path: app/shop/port, value: 1}}",
        "allows it",
        user="dana",
    ),
    Row("set_dry_run", "config set app/web/port $n --dry-run", change("app/web/port") + " dry_run"),
    Row(
        "delete_dry_run",
        "config delete app/web --dry-run",
        "config_delete {path: app/web} dry_run",
        HOST,
    ),
    *merge_rows(""),
    write(
        "move",
        "config move app/web/from app/web/to$n --yes",
        "config_move {from: app/web/from, to: app/web/to$n}",
        before=change("app/web/from"),
    ),
    write(
        "import_secret",
        "config import $file --path app/imported --secret --yes",
        "config_merge {path: app/imported, value: {k$n: {password: pw-$n}},"
        " secrets: [app/imported/k$n/password]}",
        "sha256:",
        file="k$n: {password: pw-$n}",
    ),
    write(
        "forget_old",
        "config set app/mail/password secret-$n --forget-old",
        "config_set {path: app/mail/password, value: secret-$n, forget_old: true}",
        "sha256:",
    ),
    Row("team_get", "config get app/shop", "config_get {path: app/shop}", HOST, user="dana"),
    write("team_set", "config set app/shop/port $n", change("app/shop/port"), user="dana"),
    write(
        "team_apply",
        "cluster apply $file --yes",
        "cluster_apply {definition: {name: shop, values: {app/shop/cart: $n}}}",
        file="{name: shop, values: {app/shop/cart: $n}}",
        user="dana",
    ),
    Row("consul_get", "", "GET /v1/kv/web/host?raw", HOST),
    Row("consul_keys", "", "GET /v1/kv/chat/?keys&separator=/", "chat/staging/"),
    write("consul_put", "", "PUT /v1/kv/web/port $n", "true"),
    Row("device_list", "device list spare", "device_list {devices: [spare]}", "spare"),
    Row("device_status", "devices idle", "device_status {devices: [idle]}", "idle"),
    write(
        "device_set",
        "device set spare --labels '{rack: r$n}'",
        "device_set {devices: [spare], labels: {rack: r$n}}",
        "spare",
    ),
    write(
        "device_hold",
        "device hold spare --why repair-$n",
        "device_hold {devices: [spare], why: repair-$n}",
        "spare",
    ),
    write(
        "device_release",
        "device release spare",
        "device_release {devices: [spare]}",
        "spare",
        before="device_hold {devices: [spare], why: repair-$n}",
    ),
    Row(
        "reboot_dry_run",
        "device reboot idle --dry-run",
        "device_reboot {devices: [idle]} dry_run",
        "idle",
    ),
    # These come last, because the schema stays.
    *merge_rows(":app_schema", APP_SCHEMA),
]
