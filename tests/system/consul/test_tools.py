"""Real programs, with nothing changed but address, CA and token."""

import contextlib
import http.client
import json
from pathlib import Path

import pytest

from consul.agents import Tenant, follower, real_consul
from lab.cluster import PATIENCE, QUICK_ELECTIONS, need, own_address, wait_for
from lab.folders import CHECKOUT
from lab.neighbour import prepared, printed_by, serving
from values.vault import revision

pytestmark = pytest.mark.long
WEB_PORT = 8080
TARGET = "traefik/http/middlewares/move/redirectregex/replacement"
ROUTES = {
    "traefik/http/routers/shop/rule": "PathPrefix(`/`)",
    "traefik/http/routers/shop/service": "noop@internal",
    "traefik/http/routers/shop/middlewares/0": "move",
    "traefik/http/middlewares/move/redirectregex/regex": ".*",
    TARGET: "/blue",
}
MAIN_TF = """
terraform {
  required_providers {
    consul = { source = "registry.terraform.io/hashicorp/consul" }
  }
}
variable "root" {}
variable "port" {}
resource "consul_keys" "web" {
  key {
    path   = "${var.root}/port"
    value  = var.port
    delete = true
  }
}
resource "consul_key_prefix" "db" {
  path_prefix = "${var.root}/db/"
  subkeys     = { "host" = "db1", "pool/size" = "8" }
}
data "consul_key_prefix" "db" {
  path_prefix = consul_key_prefix.db.path_prefix
}
output "host" { value = data.consul_key_prefix.db.subkeys["host"] }
"""


@pytest.fixture(scope="module")
def tools():
    printed_by(CHECKOUT / "tests/prepare", "consul-tools", timeout=600)
    return prepared("consul-tools")


@contextlib.contextmanager
def traefik(tools, agent, folder):
    """Yields a function that waits until Traefik redirects to a path."""
    place = own_address(), WEB_PORT
    for key, text in ROUTES.items():
        agent.put(f"@/{key}", text)
    source = {"endpoints": [agent.address], "rootKey": f"{agent.root}/traefik"}
    source |= {"token": agent.token, "tls": {"ca": str(agent.ca_file)}}
    settings = {
        "global": {"checkNewVersion": False, "sendAnonymousUsage": False},
        "entryPoints": {"web": {"address": f"{place[0]}:{WEB_PORT}"}},
        "providers": {"providersThrottleDuration": "100ms", "consul": source},
    }
    (folder / "traefik.yaml").write_text(json.dumps(settings))

    def location():
        with contextlib.closing(http.client.HTTPConnection(*place, timeout=PATIENCE)) as browser:
            browser.request("GET", "/")
            return browser.getresponse().getheader("Location")

    argv = [tools / "env/bin/traefik", "--configFile=traefik.yaml"]
    with serving(argv, folder / "traefik.log", place, env={}):
        yield lambda path: wait_for(f"Traefik has {path}", lambda: location() == path)


def test_traefik_follows_a_change_and_its_undo_while_masters_die(tools, make_cluster, tmp_path):
    cluster = make_cluster(3, settings=QUICK_ELECTIONS)
    shop = Tenant(cluster)
    [own] = (node for node in cluster.nodes if node.host == shop.host)
    with traefik(tools, shop, tmp_path) as wait_for_redirect:
        wait_for_redirect("/blue")
        shop.put(f"@/{TARGET}", "/green")
        wait_for_redirect("/green")
        cluster.output("config_undo", revision=revision(cluster))
        wait_for_redirect("/blue")

        (dead := cluster.master()).kill9()
        change = cluster.client.config_set(f"{shop.path}/{TARGET}", "/red")
        wait_for_redirect("/red")
        dead.start()

        # Now Traefik's own node dies as the master, and misses the undo.
        if cluster.master() is not own:
            cluster.output("master_change", nids=[own.id])
        own.kill9()
        cluster.output("config_undo", revision=change.revision)
        wait_for_redirect("/red")
        own.start()
        wait_for_redirect("/blue")


@contextlib.contextmanager
def consul_template(tools, agent, folder):
    """Renders `@/db/host` into the file `host`, and yields its log. Vault Agent contains it."""
    vault, place = tools / "env/bin/vault", (own_address(), 8200)
    variables = agent.environment() | {"HOME": str(folder)}
    (folder / "token").write_text("root")
    settings = {
        "vault": {"address": "http://{}:{}".format(*place)},
        "auto_auth": {"method": [{"type": "token_file", "config": {"token_file_path": "token"}}]},
        "listener": [{"tcp": {"address": f"{place[0]}:8100", "tls_disable": True}}],
        "template": [{"contents": f'{{{{ key "{agent.root}/db/host" }}}}', "destination": "host"}],
    }
    (folder / "agent.json").write_text(json.dumps(settings))
    server = [vault, "server", "-dev", "-dev-root-token-id=root", "-dev-no-store-token"]
    server.append("-dev-listen-address={}:{}".format(*place))
    client, log = [vault, "agent", "-config=agent.json"], folder / f"{agent.host}.log"
    with (
        serving(server, folder / "vault.log", place, env=variables),
        serving(client, log, (place[0], 8100), env=variables),
    ):
        yield log


def test_consul_template_takes_no_old_value_from_a_lone_node(tools, make_cluster, tmp_path):
    cluster = make_cluster(3, settings=QUICK_ELECTIONS)
    shop, late, file = Tenant(cluster), follower(cluster), tmp_path / "host"
    shop.put("@/db/host", "db-old")
    with consul_template(tools, shop.at(cluster.master()), tmp_path):
        wait_for("the old value", lambda: file.exists() and file.read_text() == "db-old")
        late.stop()
        cluster.client.config_set(f"{shop.path}/db/host", "db-new")
        wait_for("the new value", lambda: file.read_text() == "db-new")
    for node in cluster.nodes:
        if node is not late:
            node.kill9()
    late.start(wait=False)
    wait_for("the node listens", lambda: late.status("/health/live") == 200)
    assert shop.at(late).get("@/db/host?raw&stale").text == "db-old"
    with consul_template(tools, shop.at(late), tmp_path) as log:
        wait_for(
            "a verdict", lambda: "code: 500" in log.read_text() or file.read_text() != "db-new"
        )
    assert file.read_text() == "db-new"


def opentofu(tools, agent, folder):
    """Returns a function that runs `tofu` in the folder."""
    (folder / "main.tf").write_text(MAIN_TF)
    variables = agent.environment() | {"HOME": str(folder), "TF_VAR_root": agent.root}

    def tofu(line, port="8080"):
        argv = [tools / "env/bin/tofu", *line.split(), "-no-color"]
        return printed_by(*argv, cwd=folder, env=variables | {"TF_VAR_port": port})

    tofu(f"init -plugin-dir={tools}/env/plugins")
    return tofu


def test_opentofu_moves_with_its_state_from_another_datacenter(tools, make_cluster, tmp_path):
    cluster = make_cluster(2)
    shop = Tenant(cluster)
    with real_consul(tmp_path, datacenter="eu1") as (real, _):
        real.root = shop.root
        opentofu(tools, real, tmp_path)("apply -auto-approve")
        shop.consul("kv import -", stdin=real.consul("kv export @/"))
    assert "eu1" in (tmp_path / "terraform.tfstate").read_text()
    cluster.output("general_settings", changes={"consul": {"datacenter": "eu1"}})
    assert "No changes." in opentofu(tools, shop, tmp_path)("plan -detailed-exitcode")


def test_opentofu_applies_finds_no_drift_and_destroys(tools, shop, tmp_path):
    tofu = opentofu(tools, shop, tmp_path)
    assert 'host = "db1"' in tofu("apply -auto-approve")
    applied = {"db/host": "db1", "db/pool/size": "8", "port": "8080"}
    applied = {f"{shop.root}/{key}": text for key, text in applied.items()}
    assert shop.pairs() == applied
    assert "No changes." in tofu("plan -detailed-exitcode")

    shop.put("@/db/stray", "by hand")
    assert "2 changed" in tofu("apply -auto-approve", port="8443")
    assert shop.pairs() == applied | {f"{shop.root}/port": "8443"}
    assert "2 destroyed" in tofu("destroy -auto-approve", port="8443")
    assert shop.pairs() == {}


def test_consul_from_npm(tools, shop):
    variables = {"NODE_PATH": f"{tools}/node_modules", "NODE_EXTRA_CA_CERTS": str(shop.ca_file)}
    argv = [need("node"), Path(__file__).with_name("with_node_consul.cjs"), shop.root]
    assert printed_by(*argv, env=shop.environment() | variables) == "done\n"
    assert shop.pairs() == {f"{shop.root}/motto": "grüß dich"}
