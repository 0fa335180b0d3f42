"""Debian's Prometheus with the project's alert rules."""

import contextlib
import json
from pathlib import Path

import httpx

from .cluster import PATIENCE, need, own_address, wait_for
from .neighbour import serving

FILES = Path(__file__).parents[3] / "etc/monitoring"


@contextlib.contextmanager
def open_prometheus(folder, addresses, ca_file, user, password_file):
    """Scrapes the nodes. Yields a function that calls Prometheus's API."""
    host = own_address()
    scrape = {
        "job_name": "tiebeam",
        "scheme": "https",
        "tls_config": {"ca_file": str(ca_file)},
        "basic_auth": {"username": user, "password_file": str(password_file)},
        "static_configs": [{"targets": addresses}],
    }
    settings = {
        "global": {"scrape_interval": "2s", "evaluation_interval": "2s"},
        "rule_files": [str(FILES / "alerts.yml")],
        "scrape_configs": [scrape],
    }
    (folder / "prometheus.yml").write_text(json.dumps(settings))
    argv = [need("prometheus"), "--config.file=prometheus.yml", "--storage.tsdb.path=series"]
    argv.append(f"--web.listen-address={host}:9090")
    with (
        serving(argv, folder / "prometheus.log", (host, 9090)),
        httpx.Client(base_url=f"http://{host}:9090", timeout=PATIENCE, trust_env=False) as http,
    ):

        def ask(path, **params):
            answer = http.get(f"/api/v1/{path}", params=params)
            assert answer.is_success, answer.text
            return answer.json()["data"]

        wait_for("Prometheus is ready", lambda: http.get("/-/ready").is_success)
        yield ask


def series(ask, query):
    return wait_for(query, lambda: ask("query", query=query)["result"], limit=60, pause=0.5)


def dashboard_queries():
    panels = json.loads((FILES / "dashboard.json").read_text())["panels"]
    queries = [target["expr"] for panel in panels for target in panel.get("targets", [])]
    return [one.replace("$__rate_interval", "5m").replace("$job", "tiebeam") for one in queries]
