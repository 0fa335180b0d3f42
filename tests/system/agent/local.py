"""`tiebeam agent` on an address of its own, and a Consul beside it."""

import contextlib
import http.client
import json
import os

from consul.agents import WRITER, Agent, consul_program
from lab.cluster import PATIENCE, own_address, program, wait_for
from lab.neighbour import serving
from lab.watchers import Service

PORT = 8500


class Plain(Agent):
    """A client without TLS, whose token is an old one of Consul."""

    def __init__(self, host, port=PORT, token="old-token"):
        self.host, self.port, self.token, self.root = host, port, token, "shop"

    def connect(self):
        return http.client.HTTPConnection(self.address, timeout=PATIENCE)

    def environment(self):
        """Clients need no setting for Consul's own address."""
        variables = {"PATH": os.environ["PATH"], "CHECKPOINT_DISABLE": "1"}
        is_usual = (self.host, self.port) == ("127.0.0.1", PORT)
        return variables | ({} if is_usual else {"CONSUL_HTTP_ADDR": self.address})


class LocalAgent(Plain):
    """Its user may read and write `app/shop`, and use the locks."""

    def __init__(self, cluster, folder, host=None):
        super().__init__(host or own_address())
        rights = {"may": [*WRITER, "lock"], "paths": ["app/shop", "app/locks"], "reveal": True}
        self.service, self.cache = Service(cluster, **rights), folder / "cache"
        self.token_file, self.log = folder / "agent.token", folder / "agent.log"
        self.token_file.write_text(self.service.token)
        self.variables = cluster.cli_environment() | {"TIEBEAM_TOKEN_FILE": str(self.token_file)}
        del self.variables["TIEBEAM_USER"], self.variables["TIEBEAM_PASSWORD_FILE"]
        self._stack, self.process = contextlib.ExitStack(), None

    def flags(self, more=""):
        return f"--listen {self.address} --users {os.getuid()} --cache {self.cache} {more}"

    def start(self, flags=None):
        """Kills the agent that runs."""
        self._stack.close()
        argv = [program("tiebeam"), "agent", *(flags or self.flags()).split()]
        running = serving(argv, self.log, (self.host, self.port), env=self.variables)
        self.process = self._stack.enter_context(running)
        return self

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._stack.close()


@contextlib.contextmanager
def old_consul(folder, host=None):
    """A Consul of one server, whose API has moved to port 8510."""
    own = own_address()
    ports = {"http": 8510, "dns": -1, "grpc": -1, "serf_wan": -1}
    settings = {"bind_addr": own, "client_addr": host or own, "ports": ports}
    (folder / "consul.json").write_text(json.dumps(settings | {"disable_update_check": True}))
    argv, old = (
        [consul_program(), "agent", "-dev", "-config-file=consul.json"],
        Plain(host or own, 8510),
    )
    with serving(argv, folder / "consul.log", (old.host, old.port), env={}):
        wait_for("Consul", lambda: "consul" in old.get("/v1/catalog/services").text)
        yield old


def turn_off(cluster):
    for node in cluster.nodes:
        if node.running:
            node.kill9()


def turn_on(cluster):
    for node in cluster.nodes:
        if not node.running:
            node.start(wait=False)
    for node in cluster.nodes:
        node.wait_ready()
