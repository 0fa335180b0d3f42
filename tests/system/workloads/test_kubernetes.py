"""The manual's page, with Kubernetes' own API server. No pod runs, because there is no kubelet."""

import base64
import contextlib
import json
import re
import subprocess

import pytest

from lab.cluster import PATIENCE, need, own_address, program, wait_for
from lab.folders import CHECKOUT
from lab.neighbour import certificate, prepared, printed_by, serving
from lab.shell import Shell
from sign_on.logins import token_status
from teams.company import add_group, issue
from workloads.issuers import audience
from workloads.test_logins import variables_without_login

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]
PAGE = CHECKOUT / "daemon/docs/workloads.md"
ISSUER = "https://kubernetes.default.svc.cluster.local"
ADMIN_TOKEN = "token-of-the-test"


class Kubernetes:
    def __init__(self, tools, folder, url):
        self.folder, self.url = folder, url
        self.argv = [tools / "kubectl", "--server", url, "--token", ADMIN_TOKEN]
        self.argv += ["--certificate-authority", folder / "authority.pem"]
        self.variables = {"HOME": str(folder)}

    def __call__(self, line, stdin=None):
        return printed_by(*self.argv, *line.split(), input=stdin, env=self.variables)

    def is_ready(self):
        argv = [*self.argv, "get", "--raw", "/readyz"]
        ended = subprocess.run(argv, capture_output=True, env=self.variables, timeout=PATIENCE)
        return ended.returncode == 0


@contextlib.contextmanager
def open_kubernetes(folder, issuer=None):
    """Without `issuer`, its own address is that."""
    printed_by(CHECKOUT / "tests/prepare", "kubernetes", timeout=600)
    tools, host = prepared("kubernetes") / "env/bin", own_address()
    certificate(folder, host)
    printed_by(need("openssl"), "genrsa", "-out", "accounts.key", "2048", cwd=folder)
    (folder / "tokens.csv").write_text(f"{ADMIN_TOKEN},admin,1,system:masters\n")
    store, url = f"http://{host}:23790", f"https://{host}:16443"
    etcd = [need("etcd"), "--data-dir", "etcd", "--listen-peer-urls", f"http://{host}:23800"]
    etcd += ["--listen-client-urls", store, "--advertise-client-urls", store]
    flags = f"""--etcd-servers {store} --bind-address {host} --advertise-address {host}
        --secure-port 16443 --endpoint-reconciler-type none --token-auth-file tokens.csv
        --tls-cert-file cert.pem --tls-private-key-file key.pem --authorization-mode RBAC
        --service-account-issuer {issuer or url} --service-account-jwks-uri {url}/openid/v1/jwks
        --service-account-key-file accounts.key --service-account-signing-key-file accounts.key
        --service-cluster-ip-range 10.96.0.0/24"""
    with (
        serving(etcd, folder / "etcd.log", (host, 23790)),
        serving([tools / "kube-apiserver", *flags.split()], folder / "api.log", (host, 16443)),
    ):
        kubectl = Kubernetes(tools, folder, url)
        wait_for("the API server", kubectl.is_ready, 3 * PATIENCE, pause=1)
        for namespace in ("shop", "chat"):
            kubectl(f"create namespace {namespace}")
            kubectl(f"create serviceaccount cart -n {namespace}")
        yield kubectl


def typed(start):
    """The page's command that begins so, without `tiebeam`."""
    text = re.sub(r"\\\n\s*", "", PAGE.read_text())
    line = re.search(rf"\$ +(?:\w+=(?:'.*?'|\S+) )?tiebeam ({start}.*)", text)
    print(line[0])
    return line[1]


def test_the_transcript_of_the_manual(make_cluster, gitlab, tmp_path, monkeypatch):
    cluster = make_cluster(3)
    add_group(cluster, "shop")
    issue(cluster, "group:shop", "team", "owner", paths=["app/shop"], reveal=True)
    cluster.user("dana", "shop")
    cluster.output("user_create", username="shop-ci", group="shop", password="")
    cluster.output("user_create", username="shop.cart", team="shop")
    issue(cluster, "shop.cart", "config_get", paths=["app/shop"], reveal=True)
    values = {"port": 80, "redis": {"max-idle": 5}, "banner": "grüß\n'dich'", "a b": True}
    cluster.client.config_set("app/shop/prod", values)
    cluster.client.config_set("app/shop/prod/db_password", "correct-horse-9", secret=True)
    admin, dana = (Shell(cluster.cli_environment(it)) for it in ("admin", "dana"))
    anonymous = Shell(variables_without_login(cluster) | {"PATH": "/usr/bin:/bin"})
    (work := tmp_path / "work").mkdir()
    monkeypatch.chdir(work)
    (folder := tmp_path / "kubernetes").mkdir()

    with open_kubernetes(folder, ISSUER) as kubectl:
        (work / "keys.json").write_text(kubectl("get --raw /openid/v1/jwks"))
        print(admin(typed("user issuer set k8s")), dana(typed("user modify shop.cart")))
        new_token = f"create token cart --audience {audience(cluster, 'shop.cart')}"
        (work / "token").write_text(kubectl(f"{new_token} -n shop"))
        template = {
            "reads": ["app/shop"],
            "files": {f"{work}/cart.conf": {"text": "{{ app.shop.prod.port }}"}},
        }
        (work / "cart.yaml").write_text(json.dumps(template))
        render = typed("render").removesuffix(" --watch")
        print(anonymous(f"{render} --state {work}/state", TIEBEAM_TOKEN_FILE="token"))
        assert (work / "cart.conf").read_text().strip() == "80"
        for flags in (
            f"{new_token} -n chat",
            "create token cart -n shop",
            f"{new_token} -n shop --duration 8760h",
        ):
            assert token_status(cluster, kubectl(flags).strip()) == 401

        [pod] = re.findall(r"```yaml\n(apiVersion: v1.*?)```", PAGE.read_text(), re.DOTALL)
        print(kubectl("apply --dry-run=server -f -", pod))

        line = typed("user issuer set gitlab").replace("https://gitlab.example.org", gitlab.url)
        print(
            admin(f"{line} --authority '{{< {gitlab.authority}}}'"),
            admin(typed("user modify shop-ci")),
        )
        (work / "shop").mkdir()
        (work / "shop/values.yaml").write_text("name: shop\nvalues: {app/shop/prod/port: 81}")
        login = {"TIEBEAM_TOKEN_COMMAND": "printenv ID_TOKEN"}
        branch = gitlab.token(cluster, "shop-ci", ref_path="refs/heads/fix")
        print(anonymous(typed("cluster apply"), status=3, ID_TOKEN=branch, **login))
        login["ID_TOKEN"] = gitlab.token(cluster, "shop-ci")
        print(anonymous(typed("cluster apply"), **login))

        export, apply = typed("config export").split(" | kubectl ")
        print(kubectl(f"{apply} -n shop", anonymous(export, **login)))
        data = json.loads(kubectl("get secret cart -n shop -o json"))["data"]
        argv = [program("tiebeam"), "config", "env", "app/shop/prod", "--", "/usr/bin/env", "-0"]
        variables = anonymous.variables | login
        started = dict(it.split("=", 1) for it in printed_by(*argv, env=variables).split("\0")[:-1])
        expected = {name: it for name, it in started.items() if name not in [*variables, "a b"]}
        assert {name: base64.b64decode(it).decode() for name, it in data.items()} == expected
        assert (expected["PORT"], expected["DB_PASSWORD"]) == ("81", "correct-horse-9")


def test_keys_by_discovery(cluster, tmp_path):
    (folder := tmp_path / "kubernetes").mkdir()
    with open_kubernetes(folder) as kubectl:
        role = "--clusterrole system:service-account-issuer-discovery"
        kubectl(f"create clusterrolebinding open {role} --group system:unauthenticated")
        authority = (folder / "authority.pem").read_text()
        cluster.output("user_issuer_set", name="k8s", issuer=kubectl.url, authority=authority)
        trusts = [{"issuer": "k8s", "sub": "system:serviceaccount:shop:cart"}]
        cluster.output("user_create", username="cart", group="exausers", trusts=trusts)
        token = kubectl(f"create token cart -n shop --audience {audience(cluster, 'cart')}")
        wait_for("the login", lambda: token_status(cluster, token.strip()) == 200)
