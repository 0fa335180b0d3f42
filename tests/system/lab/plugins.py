"""Clusters that run plug-ins, and plug-ins made of shell scripts."""

import contextlib
import json
import os
from pathlib import Path

from .cluster import Cluster, lacking
from .databases import shared_folder

EXAMPLES = Path(__file__).parents[3] / "etc/plugins"


def allow_plugins(node, public):
    """`public` is a folder that the user `nobody` can pass."""
    if os.geteuid():
        lacking("root, who runs plug-ins as another user")
    node.settings |= {"exec.enabled": True, "exec.plugins": "*", "files.folder": public / node.name}
    node.settings |= {"exec.allow": "/bin/sh,/bin/true", "exec.users": "nobody"}


@contextlib.contextmanager
def open_cluster(folder, size=3, settings=None, environment=None):
    """Its `exchange` is a folder in which every user may write."""
    with shared_folder() as public:
        cluster = Cluster(folder, size, settings, environment)
        for node in cluster.nodes:
            allow_plugins(node, public)
        cluster.exchange = public / "exchange"
        cluster.exchange.mkdir()
        cluster.exchange.chmod(0o777)
        with cluster:
            yield cluster


def write_plugin(folder, name, version="1", **jobs):
    """Each job is a map of declared keys, with its `script`. It is named `NAME_KEY`."""
    folder = folder / name
    folder.mkdir(exist_ok=True)
    declared = {}
    for key, job in jobs.items():
        job = {"kind": "read", "summary": key, "run": [key]} | job
        script = job.pop("script")
        (folder / key).write_text(script if script.startswith("#!") else f"#!/bin/sh\n{script}\n")
        (folder / key).chmod(0o755)
        declared[f"{name}_{key}"] = job
    manifest = {"name": name, "version": version, "jobs": declared}
    (folder / "plugin.yaml").write_text(json.dumps(manifest, indent=1))
    return folder


def install(cluster, name, version="1", **jobs):
    return cluster.cli("plugin", "add", write_plugin(cluster.folder, name, version, **jobs))


def processes_of(cluster):
    """The ids of the processes that run in a plug-in's folder."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if Path(os.readlink(process / "cwd")).is_relative_to(cluster.exchange.parent):
                found.append(int(process.name))
    return found


def run_folders(cluster):
    return list(cluster.exchange.parent.glob("*/plugins/runs/*"))
