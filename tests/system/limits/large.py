"""The large configuration: 60 MiB in 280,000 values below 3,000 services.

TIEBEAM_LARGE_SCALE multiplies the number of services, and is 1 by default.
"""

import functools
import hashlib
import json
import os

from limits import grown

SCALE = float(os.environ.get("TIEBEAM_LARGE_SCALE", 1))
PATH = "app/services"
NAMES = [f"service-{number:04}" for number in range(round(3000 * SCALE))]
SCHEMA = grown.SCHEMA | {"additionalProperties": {"type": "string"}}
TEXT_BYTES = 216
# Seconds for a command that handles the whole configuration.
LIMIT_S = 300


@functools.cache
def services():
    """Each has a password and 92 or 93 texts, which differ so that they do not compress away."""

    def service(number, name):
        count = 92 + (number % 3 == 0)
        texts = hashlib.shake_128(name.encode()).hexdigest(count * TEXT_BYTES // 2)
        values = {f"item{at:02}": texts[at * TEXT_BYTES :][:TEXT_BYTES] for at in range(count)}
        return values | {"password": f"password of {name}"}

    return {name: service(number, name) for number, name in enumerate(NAMES)}


def add_schemas(cluster):
    """They come before the values, so that each password is encrypted when it arrives."""
    schemas = {f"{PATH}/{name}": SCHEMA for name in NAMES}
    cluster.output("cluster_apply", definition={"schemas": schemas})


def add_values(cluster):
    """What an import does, for the tests that run without one."""
    for at in range(0, len(NAMES), 100):
        some = {name: services()[name] for name in NAMES[at : at + 100]}
        cluster.output("config_merge", path=PATH, value=some)


def config(cluster, *words):
    """What `tiebeam config` prints. A failure shows only the end, which may follow 60 MiB."""
    ended = cluster.cli("config", *words, check=False, limit=LIMIT_S)
    assert ended.returncode == 0, ended.stdout[-1000:] + ended.stderr[-2000:]
    return ended.stdout


def export(cluster):
    return config(cluster, "export", PATH, "--format", "json", "--reveal")


def assert_whole(exported):
    found, expected = json.loads(exported), services()
    wrong = [name for name in found | expected if found.get(name) != expected.get(name)]
    assert not wrong, f"{len(wrong)} services differ, such as {wrong[:5]}"
