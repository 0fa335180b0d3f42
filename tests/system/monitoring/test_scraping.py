"""A real Prometheus scrapes three nodes, and answers the queries of etc/monitoring."""

import json
import re
from pathlib import Path

import httpx
import pytest
import yaml

from lab.cluster import PATIENCE, need, own_address, wait_for
from lab.neighbour import serving

FILES = Path(__file__).parents[3] / "etc/monitoring"


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    cluster = make_module_cluster(3, settings={"disk.reserve_bytes": "1MiB"})
    cluster.user("prometheus", "monitor")
    return cluster


@pytest.fixture(scope="module")
def ask(cluster, tmp_path_factory):
    """Calls the API of a Prometheus that has scraped each node a few times."""
    folder, host = tmp_path_factory.mktemp("prometheus"), own_address()
    scrape = {
        "job_name": "tiebeam",
        "scheme": "https",
        "tls_config": {"ca_file": str(cluster.ca_file)},
        "basic_auth": {"username": "prometheus", "password_file": str(cluster.password_file)},
        "static_configs": [{"targets": [node.address for node in cluster.nodes]}],
    }
    settings = {
        "global": {"scrape_interval": "2s", "evaluation_interval": "2s"},
        "rule_files": [str(FILES / "alerts.yml")],
        "scrape_configs": [scrape],
    }
    (folder / "prometheus.yml").write_text(json.dumps(settings))
    argv = [need("prometheus"), "--config.file=prometheus.yml", "--storage.tsdb.path=series"]
    with (
        serving(
            [*argv, f"--web.listen-address={host}:9090"], folder / "prometheus.log", (host, 9090)
        ),
        httpx.Client(base_url=f"http://{host}:9090", timeout=PATIENCE, trust_env=False) as http,
    ):

        def ask(path, **params):
            answer = http.get(f"/api/v1/{path}", params=params)
            assert answer.is_success, answer.text
            return answer.json()["data"]

        wait_for("Prometheus is ready", lambda: http.get("/-/ready").is_success)
        series(ask, "count(sum_over_time(up[5m]) >= 3) == 3")
        yield ask


def series(ask, query):
    return wait_for(query, lambda: ask("query", query=query)["result"], limit=60, pause=0.5)


def alerts(ask):
    return [alert["labels"] for alert in ask("alerts")["alerts"]]


def test_every_query_of_the_dashboard_has_series(ask):
    panels = json.loads((FILES / "dashboard.json").read_text())["panels"]
    queries = [target["expr"] for panel in panels for target in panel.get("targets", [])]
    assert queries
    for query in queries:
        assert series(ask, query.replace("$__rate_interval", "5m").replace("$job", "tiebeam"))
    print(f"{len(queries)} queries have series")


def test_every_rule_runs_on_metrics_that_exist(ask):
    groups = yaml.safe_load((FILES / "alerts.yml").read_text())["groups"]
    queries = [rule["expr"] for group in groups for rule in group["rules"]]
    selectors = set(re.findall(r"tiebeam_\w+(?:\{.*?\})?", " ".join(queries)))
    # Only a damaged node has this one. The tests of databases check the metrics of databases.
    missing = {each for each in selectors if not ask("query", query=each)["result"]}
    assert {each for each in missing if "_database_" not in each} == {"tiebeam_damaged"}
    health = [rule["health"] for group in ask("rules")["groups"] for rule in group["rules"]]
    assert health == ["ok"] * len(queries)
    print(f"{len(queries)} rules run on {len(selectors)} metrics")


def test_a_dead_node_raises_an_alert(cluster, ask):
    dead = cluster.nodes[2]

    def named():
        return [each["alertname"] for each in alerts(ask) if each.get("instance") == dead.address]

    before = set(named())
    dead.kill9()
    wait_for("the alert", lambda: set(named()) - before, pause=0.5)
