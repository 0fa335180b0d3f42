"""Clusters whose nodes have a network namespace each."""

import contextlib
import functools
import ssl

import httpx

from lab.cluster import PORT, Cluster, Node, need, wait_for
from lab.neighbour import printed_by
from lab.network import private_network

COMMANDS = {"exec.enabled": True, "exec.users": "root", "exec.allow": "/bin/sh"}


class NetworkCluster(Cluster):
    def __init__(self, folder, size, settings, network):
        super().__init__(folder, size, COMMANDS | settings)
        self.network = network
        # A test sets this if it changes the members, so that no later test gets the cluster.
        self.is_spoilt = False
        for node in self.nodes:
            network.attach(node)

    def new_node(self):
        """A node with an address, which has not joined yet."""
        self.is_spoilt = True
        node = Node(self.folder, self.nodes[-1].id + 1)
        self.network.attach(node)
        self.nodes.append(node)
        return node

    def roles(self):
        """The master, and then the other nodes."""
        master = self.master()
        return [master, *(node for node in self.nodes if node is not master)]

    def master_among(self, nodes):
        def look():
            return next((node for node in nodes if node.status("/is_master") == 200), None)

        return wait_for(f"one of {[node.name for node in nodes]} is the master", look, pause=0.05)

    def make_master(self, node):
        self.output("master_change", nids=[node.id])
        self.master_among([node])

    def state(self, node):
        return self.output("node_state")[str(node.id)]

    def get(self, node, path):
        """The answer to a GET without a login, whichever hosts the node's certificate covers."""
        tls = ssl.create_default_context(cafile=self.ca_file)
        tls.check_hostname = False
        return httpx.get(node.url + path, verify=tls, trust_env=False, timeout=3)

    def install_certificate(self, nodes, name=None):
        """Gives the cluster a site's certificate for these nodes, and makes the test trust it."""
        if not (self.folder / "site-ca.pem").exists():
            self._trust_new_authority()
        hosts = [f"IP:{node.host}" for node in nodes] + ([f"DNS:{name}"] if name else [])
        leaf = "-subj /CN=site -keyout site.key -out site.pem -CA site-ca.pem -CAkey site-ca.key"
        leaf += f" -addext subjectAltName={','.join(hosts)} -addext basicConstraints=CA:FALSE"
        self._issue(leaf)
        files = {"cert": "site.pem", "key": "site.key", "ca": "site-ca.pem"}
        texts = {key: (self.folder / file).read_text() for key, file in files.items()}
        self.output("cert_update", texts, force=len(nodes) < len(self.nodes))

    def _issue(self, arguments):
        new = "req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256"
        printed_by(need("openssl"), *new.split(), *arguments.split(), cwd=self.folder)

    def _trust_new_authority(self):
        self._issue("-subj /CN=authority -keyout site-ca.key -out site-ca.pem")
        both = self.ca_file.read_text() + (self.folder / "site-ca.pem").read_text()
        self.ca_file = self.folder / "authorities.pem"
        self.ca_file.write_text(both)
        self.client = self.connect()
        for node in self.nodes:
            # A node's own method trusts only the cluster's authority.
            node.status = functools.partial(self._status, node)

    def _status(self, node, path):
        with contextlib.suppress(httpx.TransportError):
            return self.get(node, path).status_code
        return None


@contextlib.contextmanager
def open_cluster(folder, size, settings):
    with private_network() as network, NetworkCluster(folder, size, settings, network) as cluster:
        yield cluster


def repair(cluster):
    """Ends all faults, and waits until every node is ready."""
    cluster.network.heal()
    for node in cluster.nodes:
        if not node.running:
            node.start(wait=False)
    for node in cluster.nodes:
        node.wait_ready()
    cluster.output("node_wait_ready", nids="all")


def connections_to(node, *options):
    """What `ss` shows of each connection from the test and its programs to the node."""
    argv = [need("ss"), "-HOtn", *options, "state", "established", "dst", f"{node.host}:{PORT}"]
    return printed_by(*argv).splitlines()
