"""A path of one test with a secret below it."""

import itertools
import secrets

from lab.shell import Shell

_numbers = itertools.count()


def new_path():
    return f"app/v{next(_numbers)}"


def new_password():
    return f"pw-{secrets.token_hex(10)}"


def mark(cluster, *paths):
    for path in paths:
        cluster.output("config_schema_set", path=path, schema={"secret": True})


def revealed(cluster, path):
    return cluster.client.config_get(path, reveal=True)


def revision(cluster):
    return cluster.output("cluster_info")["revision"]


def old_secrets(cluster):
    return cluster.output("cert_info")["cluster_key"]["old_secrets"]


def shell_of(cluster, user="admin"):
    return Shell(cluster.cli_environment(user))


class Vault:
    """`first` is the value at `path`, whose key `pw` is a secret. `before` has no value there."""

    def __init__(self, cluster, path=None):
        self.path = path or new_path()
        self.secret = f"{self.path}/pw"
        self.first = {"host": "db1", "pw": new_password()}
        cluster.output("config_schema_set", path=self.path, secrets=[self.secret])
        self.before = revision(cluster)
        cluster.client.config_set(self.path, self.first)
