"""Large and full configurations that cost little CPU time, because they have few keys."""

import itertools
import json

from lab.watchers import metrics

MIB = 1 << 20
VALUES_MAX = 300_000
TEXT_BYTES = 100_000
PASSWORDS = {"access/password": "sesame-4711", "web/db/password": "mellon-0815"}
_numbers = itertools.count()


def texts(count, mark="text"):
    """Pieces end at these keys, so they need escapes in a path."""
    return {f"t{at:02}/~é": f"{mark} {at} ".ljust(TEXT_BYTES, ".") for at in range(count)}


def shop():
    """9 MiB. The small maps `access` and `web` are in the first and the last piece."""
    web = {"db": {"password": PASSWORDS["web/db/password"], "pool": {"max-idle": 5}}}
    return {
        "access": {"host": "gate1", "password": PASSWORDS["access/password"]},
        "catalog": texts(45, "catalog"),
        "pages": texts(30, "page"),
        "routes": texts(20, "route"),
        "web": web | {"empty": {}, "licence": "L-42", "none": None, "ratio": 1.0},
    }


def store_shop(cluster, path):
    secrets = [f"{path}/{key}" for key in PASSWORDS]
    cluster.output("config_schema_set", path=path, secrets=secrets)
    for key, value in shop().items():
        cluster.client.config_set(f"{path}/{key}", value)


def differences(found, expected, path=""):
    """The paths that differ, also by a number's type. A failed `==` would print megabytes."""
    if not (isinstance(found, dict) and isinstance(expected, dict)):
        return [] if json.dumps(found) == json.dumps(expected) else [path]
    shared = found.keys() & expected.keys()
    below = (it for key in shared for it in differences(found[key], expected[key], f"{path}/{key}"))
    return sorted([*below, *(f"{path}/{key}" for key in found.keys() ^ expected.keys())])


def exported(cluster, path):
    return json.loads(cluster.cli("config", "export", path, "--format", "json", "--reveal").stdout)


def value_count(cluster):
    return int(metrics(cluster, cluster.master())["config_values"])


def add_values(cluster, total):
    """Brings the configuration to `total` values. Each map in a list is one, and has 3 bytes."""
    cluster.client.config_merge("app/junk", {"one": 1, "two": 2})
    while (missing := total - value_count(cluster)) > 0:
        cluster.client.config_set(f"app/junk/k{next(_numbers)}", [{}] * (min(missing, 100_000) - 1))
    assert missing == 0


def fill_up(cluster, total=VALUES_MAX):
    """Fills `app/junk`. Values are counted only above 4 MiB, and for an undo above 5 MiB."""
    cluster.client.config_merge("app/junk", texts(45))
    add_values(cluster, total)
