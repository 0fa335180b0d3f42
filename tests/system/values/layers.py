"""A service with defaults and two environments."""

import ssl

import tiebeam

from lab.cluster import PATIENCE
from lab.watchers import Service
from network.clients import beside
from values.vault import mark, new_password

BASE = {"workers": 8, "debug": True, "db": {"host": "localhost"}}


class Layers(Service):
    """`paths` are the defaults and production. Neither has a secret before `add_secret`."""

    def __init__(self, cluster, **permit):
        super().__init__(cluster, **permit)
        self.base, self.staging, self.prod = (
            f"{self.path}/{name}" for name in ("base", "staging", "prod")
        )
        self.paths = [self.base, self.prod]
        self.secret = f"{self.prod}/db/password"
        prod = {"db": {"host": "db7"}, "debug": None}
        self.set({"base": BASE, "staging": {"db": {"host": "db2"}}, "prod": prod})

    def add_secret(self):
        """Returns production's password."""
        mark(self.cluster, self.secret)
        self.cluster.client.config_set(self.secret, password := new_password())
        return password

    def client_of(self, nodes, timeout=PATIENCE):
        """A Python client that knows only these nodes, and begins with the first."""
        tls = ssl.create_default_context(cafile=self.cluster.ca_file)
        urls = [node.url for node in nodes]
        return tiebeam.Client(urls, ca=tls, token=self.token, timeout=timeout, learn=False)


def production(**db):
    """What `Layers.paths` merge to."""
    return {"workers": 8, "db": {"host": "db7"} | db}


def take(stream):
    """The next item, with a deadline."""
    return beside(next, stream).result(PATIENCE)
