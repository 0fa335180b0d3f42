"""The program `consul` and py-consul, at a follower."""

import base64
import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from consul.agents import Tenant, consul_program, follower
from lab.cluster import program, wait_for
from lab.folders import CHECKOUT
from lab.neighbour import prepared, printed_by
from lab.records import wait_for_record
from values.vault import mark, new_password

PORT_SCHEMA = {"properties": {"port": {"type": "integer", "minimum": 1024}}}


def test_a_change_has_an_author_a_schema_and_an_undo(cluster, admin, shop):
    cluster.output("config_schema_set", path=shop.path, schema=PORT_SCHEMA)
    admin.config_set(f"{shop.path}/port", 8080)
    assert shop.consul("kv put @/port 8443") == f"Success! Data written to: {shop.root}/port\n"
    job = wait_for_record(cluster, admin.config_log(f"{shop.path}/port", limit=1)[0]["job"])
    told = " ".join(cluster.cli("what-happened", f"{shop.path}/port").stdout.split())
    assert f"{shop.path}/port is 8443." in told
    assert re.search(rf"{shop.name} changed it from 8080 to 8443 .*job {job}\b", told), told
    refusal = shop.consul("kv put @/port 80", status=1)
    assert re.search(rf"400 \(.*{shop.path}/port: .*it must be at least 1024", refusal), refusal
    cluster.cli("config", "undo", job, "--yes")
    assert shop.consul("kv get @/port") == "8080\n"


def test_consul_prints_a_secret_only_with_reveal(cluster, admin, shop):
    mark(cluster, f"{shop.path}/pw")
    shop.consul("kv put @/pw -", stdin=(password := new_password()))
    assert password not in str(admin.config_get(shop.path))
    for line in ("kv get @/pw", "kv export @/"):
        refusal = shop.consul(line, status=1)
        assert "403" in refusal and password not in refusal and "sha256" not in refusal
    trusted = Tenant(cluster, paths=[shop.path], reveal=True)
    assert trusted.consul(f"kv get {shop.root}/pw") == f"{password}\n"


def test_the_first_example_of_the_manual_works_as_typed(cluster, tmp_path):
    blocks = re.findall(
        r"```text\n(.*?)```", (CHECKOUT / "daemon/docs/consul.md").read_text(), re.S
    )
    lines = "".join(blocks[:2]).replace("n11:20003", follower(cluster).address).splitlines()
    script = "\n".join(line[2:] for line in lines if line.startswith("$ "))
    shutil.copy(cluster.ca_file, tmp_path / "ca.crt")
    variables = cluster.cli_environment() | {"CHECKPOINT_DISABLE": "1"}
    variables["PATH"] = (
        f"{Path(program('tiebeam')).parent}:{consul_program().parent}:{os.environ['PATH']}"
    )
    printed = printed_by("bash", "-e", "-c", script, cwd=tmp_path, env=variables).splitlines()
    assert printed[-2:] == [line for line in lines if not line.startswith("$ ")]


def test_py_consul(shop):
    variables = shop.environment() | {"PYTHONPATH": str(prepared("consul") / "lib")}
    script = Path(__file__).with_name("with_py_consul.py")
    assert printed_by(sys.executable, script, shop.root, env=variables) == "done\n"
    assert shop.pairs() == {f"{shop.root}/motto": "grüß dich"}


@pytest.mark.long
def test_an_export_of_consul_is_imported_and_exported_again(real, shop):
    texts = {"db/": "", "db/port": "5432", "db-old": "", "a~1b": "two\nlines\n", "list": "[1, 2]"}
    for key, text in texts.items():
        real.put(f"{shop.root}/{key}", text)
    exported = real.consul(f"kv export {shop.root}/")
    assert shop.consul("kv import -", stdin=exported).count("Imported: ") == len(texts)
    leaves = [entry for entry in json.loads(exported) if not entry["key"].endswith("/")]
    assert json.loads(shop.consul("kv export @/")) == leaves
    shop.consul("kv delete -recurse @")
    assert json.loads(shop.consul("kv export @/")) == []


@pytest.mark.long
@pytest.mark.parametrize("what", ["-type=key -key={}/port", "-type=keyprefix -prefix={}/"])
def test_consul_watch_runs_its_handler_for_each_change(shop, tmp_path, what):
    seen = tmp_path / "seen"
    seen.touch()
    argv = [consul_program(), "watch", *what.format(shop.root).split(), f"cat >{seen}"]
    with subprocess.Popen(argv, env=shop.environment()) as watch:
        try:
            for text in ("8080", "8443", "8080"):
                shop.put("@/port", text)
                encoded = base64.b64encode(text.encode()).decode()
                wait_for(text, lambda encoded=encoded: encoded in seen.read_text())
            shop.consul("kv delete @/port")
            wait_for("the delete", lambda: seen.read_text().strip() in ("null", "[]"))
        finally:
            watch.kill()
