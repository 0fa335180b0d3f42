"""Three voters and a learner with every feature, and the ledger of what they have acknowledged."""

import contextlib
import itertools
import os
import re
import shutil
import signal
import subprocess
import time
from dataclasses import dataclass, field
from pathlib import Path

import tiebeam

from lab import bmcs, buckets, databases, nginx, plugins
from lab.answers import FIRST_LINES, wait_for_answer
from lab.cluster import PASSWORD, PATIENCE, need, wait_for
from lab.receiver import Receiver
from lab.shell import Shell
from lab.site import Site as Devices
from lab.slapd import open_slapd
from whole_site.clients import Clients

# Every secret has these letters, which no quoting or escaping changes.
MARKER = "zqxsitemarkerjvk"
DEADLINE = 2 * PATIENCE
WEB_PORT = 8000
BUCKET = "models"
BUCKET_LOGIN = ("w", f"bucket-{MARKER}")
PLUGIN_KEY = f"plugin-{MARKER}"
SCHEDULE_SECONDS = 4

SERVER = """server {
    listen {{ node.address | split(":") | first }}:{{ app.web.port }};
    add_header X-Key {{ app.web.password }};
    location / { return 200 "{{ app.web.text }}"; }
}
"""
PEERS = "{{ nodes.values() | map(attribute='name') | sort | join(' ') }}"
# A node stays in its step while its gate exists, so that an event can meet a rollout.
GATE = 'while [ -e "$1" ]; do touch "$1.reached"; sleep 0.1; done\n'
# Each run leaves its input in a new file. It also prints it, with the secret.
TICK = 'file=$(mktemp "$1/XXXXXXXX") && tee "$file" && mv "$file" "$file.json"'


def eventually(what, look):
    return wait_for(what, look, DEADLINE, pause=0.5)


@dataclass
class Ledger:
    """What the site must have, as its users know it."""

    members: set
    web_nodes: set
    # By path. None stands for a value that a restore has taken away.
    values: dict = field(default_factory=dict)
    files: dict = field(default_factory=dict)
    commits: set = field(default_factory=set)
    # Contents that the cluster does not list, and of which a disk must keep a copy.
    last_copies: dict = field(default_factory=dict)
    # The jobs that have set values since the last restore.
    changes: set = field(default_factory=set)
    resets: list = field(default_factory=list)


@contextlib.contextmanager
def open_whole_site(folder):
    with contextlib.ExitStack() as stack:
        receiver = stack.enter_context(Receiver())
        farm = stack.enter_context(bmcs.Farm(folder / "farm"))
        machines = stack.enter_context(databases.open_site(folder, 4, prepare=_prepare))
        directory = stack.enter_context(open_slapd(folder, f"directory-{MARKER}"))
        yield _open(stack, WholeSite(machines, receiver, directory, farm))


@contextlib.contextmanager
def open_small_site(folder):
    """Each node has a network namespace, from which it reaches no server on the test's loopback."""
    with contextlib.ExitStack() as stack:
        machines = stack.enter_context(databases.open_site(folder, 4, cuts=True, prepare=_prepare))
        yield _open(stack, SmallSite(machines))


def _open(stack, site):
    stack.callback(site.close)
    site.build()
    stack.enter_context(site.clients)
    return site


def _prepare(machines, _):
    public = machines.disks / "public"
    public.mkdir(mode=0o755)
    for node in machines.nodes:
        plugins.allow_plugins(node, public)
        nginx.allow_templates(node, need("nginx"))


class SmallSite:
    """A database, a template, a bucket, and clients that stay connected."""

    def __init__(self, machines):
        self.machines = machines
        self.network = machines.network
        self.cluster = machines.cluster
        self.nodes = machines.nodes
        self.voters, self.learner = self.nodes[:3], self.nodes[3]
        self.ledger = Ledger(set(self.nodes), set(self.nodes[1:]))
        # These nodes run, but a firewall keeps them from the cluster's changes.
        self.cut_off = set()
        self.runs = machines.disks / "runs"
        self.numbers = itertools.count(1)
        # The clients' copy outlives the data directories.
        self.cluster.ca_file = Path(shutil.copy(self.cluster.ca_file, self.cluster.folder))
        self.http = buckets.session(self.cluster)
        self._servers = {}
        self._began = time.monotonic()

    def build(self):
        self.cluster.client.login()
        self._build_bucket()
        self._build_web()
        self._build_database()
        self.clients = Clients(self, self._build_service({}))

    def _build_bucket(self):
        self.cluster.output(
            "bucket_add", bucket_name=BUCKET, public=False, write_password=BUCKET_LOGIN[1]
        )

    def _build_web(self):
        for node in self.nodes:
            self.start_nginx(node)
        for node in self.web_nodes():
            self.cluster.output("node_label", nid=node.id, set={"role": "web"})
        fields = {"port": {"type": "integer"}, "text": {}, "password": {"secret": True}}
        schema = {"properties": fields | {"note": {}}, "additionalProperties": False}
        values = {"app/web/port": WEB_PORT, "app/web/text": self.unique("text")}
        password, template = self.unique(MARKER), self.template()
        change = self.define(
            {"web": password},
            schemas={"app/web": schema},
            values=values | {"app/web/password": {"$secret": "web"}},
            templates={template.pop("name"): template},
        )
        self.ledger.values |= values | {"app/web/password": password}
        self.ledger.changes.add(change.job_id)
        self.rollout(change).check()

    def template(self, **peers):
        root = f"{self.cluster.folder}/{{node}}/etc"
        server = f"{root}/conf.d/site.conf"
        peers = {"text": PEERS, "owner": "nobody", "group": "postgres", "mode": "0640"} | peers
        return nginx.template(self.cluster) | {
            "nodes": "role=web",
            "reads": ["app/web", "nodes"],
            "files": {server: {"text": SERVER}, f"{root}/peers": peers},
            "verify": ["/bin/sh", "-c", GATE + nginx.VERIFY, server, f"{root}/gate"],
        }

    def _build_database(self):
        self.machines.add_directory_store()
        self.database = self.machines.create(nodes=self.voters)
        self.database.back_up()
        # The events make the backups. This schedule only has to survive them.
        rarely = {"backup_name": "leap", "month": 2, "day": 29, "hour": 3}
        self.database.exec(
            "db_backup_add_schedule", backup_volume_name="depot", level=0, **rarely
        ).check()

    def _build_service(self, secrets, **more):
        """Returns the service's token. Its permit and the sections in `more` belong to `owner`."""
        self.owner, client = self.hire()
        self.define(
            secrets,
            client,
            users={"service": {"userid": 3000, "group": "exausers"}},
            permits=[{"to": "service", "may": ["config_get"], "paths": "app/service"}],
            **more,
        )
        return self.cluster.output("token_create", username="service", name="watch")["token"]

    def define(self, secrets, client=None, **sections):
        params = {"definition": sections, "secrets": secrets}
        return (client or self.cluster.client).exec("cluster_apply", params, timeout=DEADLINE)

    def close(self):
        for node in list(self._servers):
            self.stop_nginx(node)
        self.cut_power(*self.nodes)
        self.http.close()

    def say(self, text):
        print(f"{time.monotonic() - self._began:6.1f} s  {text}", flush=True)

    def unique(self, word):
        return f"{word}-{next(self.numbers)}"

    def hire(self):
        """Returns the name and the client of a new administrator."""
        name = self.unique("owner")
        account = {"username": name, "userid": 4000 + next(self.numbers), "group": "exaadm"}
        self.cluster.output("user_create", account, password=PASSWORD + MARKER, login_enabled=True)
        return name, self.cluster.connect(name, PASSWORD + MARKER)

    def connect(self, nodes, limit=PATIENCE):
        """A new client that knows only these nodes, and tries each call for `limit` seconds."""
        login = {"ca": self.cluster.ca_file, "user": "admin", "password": PASSWORD}
        return tiebeam.Client([node.url for node in nodes], timeout=limit, **login)

    def read(self, job, **params):
        """Leaves no record, so that polls do not fill the history."""
        return self.cluster.client.exec(job, params, volatile=True, timeout=PATIENCE).output

    def problems(self):
        info = self.read("cluster_info")
        return sorted({*info["health"]["problems"]}.union(*info["node_problems"].values()))

    def survivable_losses(self):
        """How many voters may fail, as `tiebeam status` tells a person."""
        printed = Shell(self.cluster.cli_environment(), terminal=True)("status")
        claim = re.search(r"^ +survives +(no other failure|the loss of (\d+) voter)", printed, re.M)
        assert claim, printed
        return int(claim[2] or 0)

    def wait_for_problem(self, *words):
        def is_named():
            return any(all(word in problem for word in words) for problem in self.problems())

        eventually(f"a problem with {words}", is_named)

    def explains(self, name, *facts, **options):
        """Asks what happened to a name. The answer's first lines must have these facts."""
        answer = wait_for_answer(self.cluster.client, name, *facts, **options)
        for line in answer["answers"][:FIRST_LINES]:
            self.say(f"    {name}: {line}")
        assert MARKER not in str(answer), answer

    def blames(self, name, job, *facts, **options):
        """As `explains`, with the id, user and reason of the job that is the cause."""
        info = self.cluster.client.info(job.job_id)
        author = filter(None, [info["user"], info.get("reason")])
        self.explains(name, job.job_id, *author, *facts, **options)

    def set(self, path, value, client=None, **options):
        """Each call has a reason of its own, by which the history shows a repeated one."""
        options |= {"reason": self.unique("change"), "timeout": DEADLINE}
        change = (client or self.cluster.client).config_set(path, value, **options)
        self.ledger.values[path] = value
        self.ledger.changes.add(change.job_id)
        return change

    def set_text(self, **options):
        return self.set("app/web/text", self.unique("text"), **options)

    def rollout(self, change):
        return self.cluster.result(self.cluster.start("template_wait", job_id=change.job_id), 300)

    def request(self, node, method, path, **options):
        url = f"{node.url}/files/{BUCKET}/{path}"
        return self.http.request(method, url, auth=BUCKET_LOGIN, **options)

    def upload(self, path=None):
        path, content = path or self.unique("file"), self.unique("content").encode()

        def is_stored():
            answer = self.request(self.cluster.master(), "PUT", path, content=content)
            assert answer.status_code in (200, 503), answer.text
            return answer.is_success

        eventually(f"the upload of {path}", is_stored)
        self.ledger.files[path] = content
        return path

    def work(self):
        """Does what no client does by itself, so that each check has something new to look at."""
        self.upload()

    def members(self):
        connected = self.ledger.members - self.cut_off
        return [node for node in self.nodes if node in connected and node.running]

    def web_nodes(self):
        return [node for node in self.members() if node in self.ledger.web_nodes]

    def start_nginx(self, node):
        root = node.folder / "etc"
        (root / "nginx.conf").write_text(nginx.MAIN.format(root=root))
        argv = [*node.launcher, need("nginx"), "-c", root / "nginx.conf", "-e", "stderr"]
        self._servers[node] = subprocess.Popen(argv)
        wait_for("nginx runs", (root / "nginx.pid").exists)

    def stop_nginx(self, node):
        server = self._servers.pop(node)
        server.terminate()
        server.wait(PATIENCE)

    def cut_power(self, *nodes):
        """Ends the daemons, their commands, the databases and their backups. nginx runs on."""
        for node in nodes:
            self.machines.signal_node(node, signal.SIGSTOP)
        for node in nodes:
            node.close()
        self.machines.kill_node(*nodes)
        for node in nodes:
            wait_for(
                "no backup", lambda n=node: not databases.send(self.backups(n), signal.SIGKILL)
            )

    def backups(self, node, verb=b""):
        """The ids of the node's pgBackRest processes."""
        found, disk = [], bytes(self.machines.disk(node))
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                if (process / "comm").read_text() == "pgbackrest\n":
                    line = (process / "cmdline").read_bytes()
                    if verb in line and disk in line + os.readlink(bytes(process / "cwd")):
                        found.append(int(process.name))
        return found


class WholeSite(SmallSite):
    """Adds a feed, sign-on, a machine with its BMC, and a plug-in with a schedule."""

    def __init__(self, machines, receiver, directory, farm):
        super().__init__(machines)
        self.receiver = receiver
        self.directory = directory
        self.farm = farm

    def build(self):
        self.cluster.client.login()
        everything = {"kinds": ["modify", "act", "read", "event", "access"]}
        feed = {"to": {"$secret": "url"}, "what": everything}
        self.define({"url": f"{self.receiver.url}{MARKER}"}, feeds={"audit": feed})
        self._build_bucket()
        self.cluster.output("user_ldap_set", self.directory.settings())
        self._build_web()
        self._build_database()
        self._build_machine(self.farm)
        self._build_plugin()
        ticker = {"cron": f"*/{SCHEDULE_SECONDS} * * * * *", "job": "beat_tick"}
        ticker["params"] = {"key": {"$secret": "key"}}
        token = self._build_service({"key": PLUGIN_KEY}, schedules={"ticker": ticker})
        self.clients = Clients(self, token)

    def _build_machine(self, farm):
        credentials = {"bmc": {"user": bmcs.USER, "secret": {"$secret": "bmc"}}}
        profile = {"address": farm.host, "bmc": {"credential": "bmc"}, "look_s": 0.2}
        self.define({"bmc": bmcs.PASSWORD}, credentials=credentials, profiles={"default": profile})
        self.bmc = Devices(self.cluster, farm, None).machine("web-01")

    def _build_plugin(self):
        self.runs.mkdir()
        self.runs.chmod(0o777)
        tick = {"kind": "act", "script": TICK, "run": ["tick", str(self.runs)], "nodes": "role=web"}
        tick |= {"writes": [str(self.runs)], "params": [{"name": "key", "secret": True}]}
        plugins.install(self.cluster, "beat", tick=tick)

    def work(self):
        super().work()
        self.switch_machine()

    def switch_machine(self):
        to, reset = ("off", "ForceOff") if self.bmc.host.power == "On" else ("on", "On")
        # Without `force`, a machine is switched off only a few times a day.
        power = {"devices": self.bmc.name, "to": to, "force": True}
        self.cluster.client.exec("device_power", power, reason="a test", timeout=DEADLINE)
        self.ledger.resets.append(reset)
