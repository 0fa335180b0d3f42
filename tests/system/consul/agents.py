"""What a client of Consul talks to: a node of Tiebeam, or a real Consul. Both have TLS."""

import base64
import contextlib
import copy
import http.client
import json
import os
import secrets
import ssl
import subprocess
from dataclasses import dataclass
from types import SimpleNamespace

from lab.cluster import PATIENCE, PORT, own_address, wait_for
from lab.neighbour import certificate, prepared, serving
from lab.watchers import Service

WRITER = ["config_get", "config_set", "config_delete"]
HEADERS = ["X-Consul-Index", "X-Consul-KnownLeader", "X-Consul-LastContact"]
CONSUL_PORT = 8501


def consul_program():
    return prepared("consul") / "env/bin/consul"


@dataclass
class Answer:
    status: int
    headers: http.client.HTTPMessage
    text: str

    @property
    def index(self):
        return int(self.headers["X-Consul-Index"])

    def json(self):
        assert self.status == 200, self
        return json.loads(self.text)

    def pairs(self):
        """Each key with its text, in the answer's order."""
        entries = [] if self.status == 404 else self.json()
        texts = (it["Value"] and base64.b64decode(it["Value"]).decode() for it in entries)
        return list(zip((it["Key"] for it in entries), texts, strict=True))


def decoded(entry):
    return entry | {"Value": base64.b64decode(entry["Value"] or "")}


def step(verb, key, value=None, **fields):
    """One operation of a transaction. The value is text or bytes."""
    if value is not None:
        raw = value.encode() if isinstance(value, str) else value
        fields["Value"] = base64.b64encode(raw).decode()
    return {"KV": {"Verb": verb, "Key": key} | fields}


class Call:
    """A request, whose answer is read only when the test asks for it."""

    def __init__(self, agent, method, target, body, headers):
        self.http, self.is_kept = agent.kept or agent.connect(), bool(agent.kept)
        self.http.request(method, target, body.encode() if isinstance(body, str) else body, headers)

    def answer(self):
        with contextlib.nullcontext() if self.is_kept else contextlib.closing(self.http):
            reply = self.http.getresponse()
            return Answer(
                reply.status, reply.headers, reply.read().decode(errors="surrogateescape")
            )


class Agent:
    """An address and a token. In a target or an argument, `@` stands for the key `root`."""

    kept = None

    def __init__(self, host, port, ca_file, token, root="shop"):
        self.host, self.port, self.ca_file, self.token, self.root = host, port, ca_file, token, root
        self.tls = ssl.create_default_context(cafile=ca_file)

    @property
    def address(self):
        return f"{self.host}:{self.port}"

    def at(self, node):
        other = copy.copy(self)
        other.host, other.kept = node.host, None
        return other

    def connect(self):
        return http.client.HTTPSConnection(self.address, context=self.tls, timeout=PATIENCE)

    @contextlib.contextmanager
    def on_one_connection(self):
        """Yields a copy that spares the handshakes, and so has one call at a time."""
        other = copy.copy(self)
        with contextlib.closing(self.connect()) as other.kept:
            yield other

    def send(self, method, target, body=None, headers=None):
        """A target without a leading slash is a key. `headers` replace the token."""
        target = (target if target.startswith("/") else f"/v1/kv/{target}").replace("@", self.root)
        headers = {"X-Consul-Token": self.token} if headers is None else headers
        return Call(self, method, target, body, headers)

    def call(self, method, target, body=None, headers=None):
        return self.send(method, target, body, headers).answer()

    def get(self, target):
        return self.call("GET", target)

    def put(self, target, text):
        assert self.call("PUT", target, text).json() is True

    def pairs(self, prefix="@/"):
        return dict(self.get(f"{prefix}?recurse").pairs())

    def entry(self, key):
        """A key's fields, with `Value` as bytes. `None` if it is absent."""
        answer = self.get(key)
        return None if answer.status == 404 else decoded(*answer.json())

    def holder(self, key):
        return (self.entry(key) or {}).get("Session")

    def session(self, **fields):
        """A new session, which by default outlasts a test and leaves no lock delay."""
        body = json.dumps({"TTL": "1h", "LockDelay": "0s"} | fields)
        return self.call("PUT", "/v1/session/create", body).json()["ID"]

    def txn(self, *steps):
        return self.call("PUT", "/v1/txn", json.dumps(steps).replace("@", self.root))

    def environment(self):
        return {
            "PATH": os.environ["PATH"],
            "CHECKPOINT_DISABLE": "1",
            "CONSUL_HTTP_ADDR": f"https://{self.address}",
            "CONSUL_CACERT": str(self.ca_file),
            "CONSUL_HTTP_TOKEN": self.token,
        }

    def consul(self, line, stdin="", status=0):
        """Both outputs of the program `consul`, which must end with this status."""
        argv = [consul_program(), *line.replace("@", self.root).split()]
        options = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "timeout": PATIENCE}
        ended = subprocess.run(argv, input=stdin, env=self.environment(), text=True, **options)
        assert ended.returncode == status, ended.stdout
        return ended.stdout


def follower(cluster):
    master = cluster.master()
    return next(node for node in cluster.nodes if node is not master and node.running)


def administrator(cluster, node):
    token = cluster.output("token_create", username="admin", name=f"t{secrets.token_hex(4)}")
    return Agent(node.host, PORT, cluster.ca_file, token["token"])


class Tenant(Agent):
    """A new user at a follower, who may read and write only `path`, which is the key `root`."""

    def __init__(self, cluster, **permit):
        self.root = f"shop{secrets.token_hex(4)}"
        self.path = f"app/{self.root}"
        service = Service(cluster, **{"may": WRITER, "paths": [self.path]} | permit)
        self.name, self.permit = service.name, service.permit
        super().__init__(follower(cluster).host, PORT, cluster.ca_file, service.token, self.root)


class Locker(Tenant):
    """A new user at a follower, who may lock only `root` and the keys below it."""

    def __init__(self, cluster, root=None, **permit):
        root = root or f"locks/shop{secrets.token_hex(4)}"
        super().__init__(cluster, **{"may": ["lock"], "paths": [f"app/{root}"]} | permit)
        self.root, self.path = root, f"app/{root}"


def losses(cluster, agent):
    """The causes for which this user has lost locks, oldest first."""
    pages = cluster.client.history_export(user=agent.name)
    lines = (line for page in pages for line in page.lines.splitlines())
    records = (json.loads(line).get("record", {}) for line in lines)
    return [it["reason"] for it in records if it.get("audit") == "lock_freed"]


def with_policy(real, folders):
    """A token of a real Consul that may write below these folders."""
    rules = "\n".join(f'key_prefix "{folder}/" {{ policy = "write" }}' for folder in folders)
    policy = json.dumps({"Name": secrets.token_hex(4), "Rules": rules})
    token = json.dumps(
        {"Policies": [{"ID": real.call("PUT", "/v1/acl/policy", policy).json()["ID"]}]}
    )
    limited = copy.copy(real)
    limited.token = real.call("PUT", "/v1/acl/token", token).json()["SecretID"]
    return limited


@contextlib.contextmanager
def real_consul(folder, size=1, datacenter="dc1"):
    """Yields an agent and all servers, the leader first. Every call needs the token."""
    hosts, token, servers = [own_address() for _ in range(size)], secrets.token_hex(16), []
    certificate(folder, *hosts)
    with contextlib.ExitStack() as stack:
        for number, host in enumerate(hosts):
            settings = {
                "server": True,
                "datacenter": datacenter,
                "node_name": f"c{number}",
                "data_dir": f"c{number}",
                "bootstrap_expect": size,
                "bind_addr": host,
                "client_addr": host,
                "retry_join": hosts[:number],
                "ports": {"https": CONSUL_PORT, "http": -1, "dns": -1, "serf_wan": -1},
                "ca_file": "authority.pem",
                "cert_file": "cert.pem",
                "key_file": "key.pem",
                "verify_outgoing": True,
                "acl": {"enabled": True, "default_policy": "deny", "tokens": {"master": token}},
                "limits": {"http_max_conns_per_client": 5000},
                # Consul's advice for production. The default is for the smallest machines.
                "performance": {"raft_multiplier": 1},
                "disable_update_check": True,
                "log_level": "warn",
            }
            (folder / f"c{number}.json").write_text(json.dumps(settings))
            argv = [consul_program(), "agent", f"-config-file=c{number}.json"]
            server = serving(argv, folder / f"c{number}.log", (host, CONSUL_PORT), env={})
            servers.append(SimpleNamespace(host=host, process=stack.enter_context(server)))
        agent = Agent(hosts[0], CONSUL_PORT, folder / "authority.pem", token)
        for server in servers:
            wait_for("Consul", lambda server=server: agent.at(server).get("@").status == 404)
        leader = agent.get("/v1/status/leader").json()
        servers.sort(key=lambda server: not leader.startswith(f"{server.host}:"))
        yield agent.at(servers[-1]), servers
