"""`tiebeam cluster` as a team's pipeline runs it, and a definition with every section."""

import contextlib
import itertools
import json
import subprocess

import yaml

from lab.cluster import PATIENCE, program
from lab.records import wait_for_record

# Every secret has these letters, which no quoting or escaping changes.
MARKER = "zqxcodemarkerjvk"
DIFFERS = 7
RARELY = "0 3 29 2 *"
SECTIONS = "settings groups schemas credentials programs profiles advice devices templates feeds"
SECTIONS += " schedules"


def secret(name):
    return {"$secret": name}


def warnings(printed):
    return "\n".join(line for line in printed.splitlines() if line.startswith("warning: "))


def every_section():
    command = {"argv": ["/bin/true"], "env": secret("env")}
    return {
        "cluster": "test",
        "settings": {"jobs": {"deadline_s": 120}},
        "groups": {"web": {"groupid": 2101}},
        "users": {"deploy": {"userid": 3100, "group": "web", "additional_groups": ["monitor"]}},
        "schemas": {"app/web": {"properties": {"password": {"secret": True}}}},
        "values": {"app/web": {"port": 8080, "password": secret("web")}},
        "credentials": {"bmc": {"user": "ops", "secret": secret("bmc")}},
        "programs": {"ib": {"argv": ["/bin/true"], "on": "device"}},
        "profiles": {"r750": {"bmc": {"address": "{name}.invalid", "credential": "bmc"}}},
        "advice": {"off": {"when": {"state": "off"}, "say": "switch it on"}},
        "devices": {"n[01-03]": {"profile": "r750", "labels": {"rack": "r1"}, "checks": ["ib"]}},
        "templates": {
            "motd": {"files": {"/etc/m": {"text": "{{ app.web.port }}"}}, "reads": ["app/web"]}
            | {"auto": False}
        },
        "feeds": {
            "chat": {"as": "slack", "to": secret("chat")},
            "hook": {"to": secret("hook"), "secret": secret("signature")},
            "log": {"as": "lines", "to": "file"},
        },
        "schedules": {"leap": {"cron": RARELY, "job": "command_run", "params": command}},
        "permits": [{"to": "deploy", "may": ["config_get"], "paths": ["app/web"]}],
    }


def secrets_of_every_section(receiver):
    return {
        "web": f"web-{MARKER}",
        "bmc": f"bmc-{MARKER}",
        "chat": f"{receiver.url}chat{MARKER}",
        "hook": f"{receiver.url}hook{MARKER}",
        "signature": f"whsec_{MARKER * 2}",
        "env": {"KEY": f"env-{MARKER}"},
    }


def token_environment(cluster, user="admin"):
    """A token saves the hashing of a password in each call."""
    file = cluster.folder / f"{user}.token"
    file.touch(0o600)
    file.write_text(cluster.output("token_create", username=user, name="pipeline")["token"])
    variables = cluster.cli_environment() | {"TIEBEAM_TOKEN_FILE": str(file)}
    del variables["TIEBEAM_USER"], variables["TIEBEAM_PASSWORD_FILE"]
    return variables


class Pipeline:
    """A definition is a map, the text of `prod/a.yaml`, or None for the files that `write` made."""

    def __init__(self, cluster):
        cluster.client.login()
        self.cluster = cluster
        self.environment = token_environment(cluster)
        self.folder = cluster.folder
        self._numbers = itertools.count()
        self._admin = self.export()["users"]

    def reset(self):
        for name in self.get("definitions") or {}:
            self.cluster.output("cluster_apply", definition={"name": name}, prune=True)
        empty = dict.fromkeys(SECTIONS.split(), {}) | {"users": self._admin, "permits": []}
        self.cluster.output("cluster_apply", definition=empty, prune=True)
        for name in self.cluster.client.config_get("app", default={}):
            self.cluster.output("config_delete", path=f"app/{name}")
        # Marks outlast a prune.
        marked = self.get("schemas") or {}
        for path, text in marked.items():
            opened = json.loads(text.replace('"secret":true', '"secret":false'))
            self.cluster.output("config_schema_set", path=path, schema=opened)
        for path in marked:
            self.cluster.output("config_schema_set", path=path, schema=None)
        assert not self.get("schemas")
        return self

    def with_admin(self, users):
        return self._admin | users

    def write(self, files):
        """Makes a new checkout whose folder `prod` has these files."""
        self.folder = self.cluster.folder / f"checkout{next(self._numbers)}"
        for name, content in files.items():
            file = self.folder / "prod" / name
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(content.encode() if isinstance(content, str) else content)

    def run(self, *arguments, status=0, stdin="", environment=None):
        """Both outputs of a command that must end with this status, and print no secret."""
        options = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "timeout": PATIENCE}
        options |= {"cwd": self.folder, "env": environment or self.environment, "text": True}
        ended = subprocess.run([program("tiebeam"), *arguments], input=stdin, **options)
        assert ended.returncode == status, f"status {ended.returncode}: {ended.stdout}"
        assert MARKER not in ended.stdout
        return ended.stdout

    def diff(self, definition=None, *flags, **options):
        return self._call("diff", definition, flags, **options)

    def apply(self, definition=None, *flags, **options):
        return self._call("apply", definition, ["--yes", *flags], **options)

    def _call(self, verb, definition, flags, secrets=None, **options):
        if definition is not None:
            is_map = isinstance(definition, dict)
            self.write({"a.yaml": yaml.safe_dump(definition) if is_map else definition})
        if secrets is not None:
            flags = [*flags, "--secrets", "-"]
            options["stdin"] = secrets if isinstance(secrets, str) else json.dumps(secrets)
        return self.run("cluster", verb, "prod", *flags, **options)

    def read(self, job, **params):
        return self.cluster.client.exec(job, params, volatile=True, timeout=PATIENCE).output

    def export(self):
        return self.read("cluster_export")

    def get(self, path, **options):
        return self.cluster.client.config_get(path, default=None, **options)

    def revision(self):
        return self.read("config_log", limit=1)[0]["revision"]

    @contextlib.contextmanager
    def changes_nothing(self):
        before = self.revision(), self.read("permit_list")
        yield
        assert (self.revision(), self.read("permit_list")) == before

    @contextlib.contextmanager
    def leaves_no_record(self):
        before = self._last_records()
        with self.changes_nothing():
            yield
        assert self._last_records() == before

    def _last_records(self):
        wait_for_record(self.cluster, self.cluster.exec("config_get", path="cluster").job_id)
        history, names = self.cluster.client.history, ("cluster_apply", "cluster_diff")
        return [one.get("job") for name in names for one in history(name=name, limit=1)]

    def files_with_marker(self):
        """The node's files, its log among them, that have a secret in clear."""
        self._last_records()
        found = []
        for file in self.cluster.nodes[0].folder.rglob("*"):
            with contextlib.suppress(FileNotFoundError):
                if file.is_file() and MARKER.encode() in file.read_bytes():
                    found.append(file)
        return found
