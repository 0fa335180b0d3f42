"""Debian's nginx beside each node of a cluster, with a template for its site, or in front of it."""

import contextlib
import os
import re
import signal
import subprocess

import httpx

from .cluster import PATIENCE, Cluster, lacking, need, own_address, wait_for
from .folders import CHECKOUT
from .neighbour import certificate, serving

MAIN = """daemon off; pid {root}/nginx.pid; error_log {root}/error.log; events {{}}
http {{ access_log off; include {root}/conf.d/*.conf; }}
"""
SITE = """server {
    listen {{ node.address | split(":") | first }}:{{ app.web.port }};
    location / { return {{ app.web.status[node.name] | default(200) }} "{{ app.web.text }}"; }
}
"""


def verify_script(target, pause_s):
    """A reload returns before the new workers run, so this waits for the text in the file `$0`.

    The status must be that of the same request, because an old worker can answer the next one.
    """
    return f"""text=$(cut -sd'"' -f2 "$0")
for _ in $(seq 500); do
    body=$(curl -s --fail-with-body --noproxy '*' {target}); status=$?
    [ "$body" = "$text" ] && exit "$status"
    sleep {pause_s}
done
exit 1"""


ADDRESS = r"""address=$(sed -n 's/ *listen \(.*\);/\1/p' "$0"); """
VERIFY = ADDRESS + verify_script('"$address"', pause_s=0.01)


def allow_templates(node, *programs):
    if os.geteuid():
        lacking("root, who runs the commands of templates")
    (node.folder / "etc/conf.d").mkdir(parents=True)
    node.settings |= {
        "exec.enabled": True,
        "exec.users": "root",
        "files.allow": node.folder / "etc",
    }
    node.settings["exec.allow"] = ",".join(["/bin/sh", *programs])


def site_file(node):
    return node.folder / "etc/conf.d/site.conf"


def template(cluster):
    root = f"{cluster.folder}/{{node}}/etc"
    nginx = [need("nginx"), "-c", f"{root}/nginx.conf", "-e", "stderr"]
    return {
        "name": "nginx",
        "reads": ["app/web"],
        "files": {f"{root}/conf.d/site.conf": {"text": SITE}},
        "check": [*nginx, "-qt"],
        "reload": [*nginx, "-s", "reload"],
        "verify": ["/bin/sh", "-c", VERIFY, f"{root}/conf.d/site.conf"],
    }


def served(node, port):
    """The text of a successful answer, or None."""
    with contextlib.suppress(httpx.TransportError):
        answer = httpx.get(f"http://{node.host}:{port}/", trust_env=False, verify=False)
        return answer.text if answer.is_success else None
    return None


def last_rollout(cluster, name="nginx"):
    return next(row for row in cluster.output("template_list") if row["name"] == name)["last"]


def rollout_after(cluster, action, name="nginx"):
    """Runs `action`, and returns the result of the rollout that it causes."""
    before = last_rollout(cluster, name) if name in str(cluster.output("template_list")) else None
    action()
    last = wait_for("a rollout", lambda: (now := last_rollout(cluster, name)) != before and now)
    return cluster.result(last["job"])


def results(rollout):
    return [node["result"] for node in rollout.output.values()]


@contextlib.contextmanager
def manuals_proxy(folder, addresses, path="/tiebeam", timeout_s=310):
    """nginx with the manual's configuration. Yields the public URL."""
    host = own_address()
    certificate(folder, host)
    manual = (CHECKOUT / "daemon/docs/proxies.md").read_text()
    site = re.search(r"```nginx\n(upstream.*?)```", manual, re.S)[1]
    replacements = {f"10.10.10.{11 + at}:20003": own for at, own in enumerate(addresses)}
    replacements |= {"listen 443": f"listen {host}:8443", "ops.example.org": host}
    replacements |= {"/etc/nginx/tiebeam.crt": "cert.pem", "/etc/nginx/tiebeam.key": "key.pem"}
    replacements |= {"location /tiebeam/": f"location {path}/", "^/tiebeam(": f"^{path}("}
    replacements |= {"310s;": f"{timeout_s}s;"}
    for old, new in replacements.items():
        site = site.replace(old, new)
    temporary = "client_body_temp_path body; proxy_temp_path proxy; proxy_buffering off;"
    log = "log_format own '$request_method $request_uri $upstream_addr'; access_log access.log own;"
    main = f"daemon off; pid nginx.pid; events {{}} http {{ {log} {temporary} {site} }}"
    (folder / "nginx.conf").write_text(main)
    argv = [need("nginx"), "-p", folder, "-c", folder / "nginx.conf", "-e", "stderr"]
    with serving(argv, folder / "nginx.log", (host, 8443)):
        yield f"https://{host}:8443{path}"


def proxied(folder):
    """The method, the target and the tried nodes of each request that `manuals_proxy` has ended."""
    lines = (line.split(" ", 2) for line in (folder / "access.log").read_text().splitlines())
    return [(method, target, re.split(", | : ", nodes)) for method, target, nodes in lines]


@contextlib.contextmanager
def open_web_cluster(folder):
    """Three nodes whose servers answer `one` on port 8000."""
    cluster = Cluster(folder, 3)
    with contextlib.ExitStack() as stack:
        for node in cluster.nodes:
            allow_templates(node, need("nginx"))
            root = node.folder / "etc"
            (root / "nginx.conf").write_text(MAIN.format(root=root))
            server = subprocess.Popen([need("nginx"), "-c", root / "nginx.conf", "-e", "stderr"])
            stack.callback(server.wait, PATIENCE)
            stack.callback(server.send_signal, signal.SIGTERM)
            wait_for("nginx runs", (root / "nginx.pid").exists)
        stack.enter_context(cluster)
        cluster.client.config_set("app/web", {"port": 8000, "text": "one", "status": {}})
        rollout_after(cluster, lambda: cluster.output("template_set", template(cluster))).check()
        yield cluster
