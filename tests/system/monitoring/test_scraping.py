"""A real Prometheus scrapes three nodes, and answers the queries of etc/monitoring."""

import re

import pytest
import yaml

from lab.cluster import wait_for
from lab.prometheus import FILES, dashboard_queries, open_prometheus, series
from lab.servers import report
from lab.watchers import Service

# These metrics exist only with databases, devices or feeds. Their tests check them.
CONDITIONAL = re.compile(r"tiebeam_(database_|devices\b|device_down|firmware_failed|feed_|sign_on)")


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    cluster = make_module_cluster(3, settings={"disk.reserve_bytes": "1MiB"})
    cluster.user("prometheus", "monitor")
    with Service(cluster) as service:
        report(service, "web07", template="shop", silent_s=1)
    return cluster


@pytest.fixture(scope="module")
def ask(cluster, tmp_path_factory):
    """Calls the API of a Prometheus that has scraped each node a few times."""
    addresses = [node.address for node in cluster.nodes]
    login = (cluster.ca_file, "prometheus", cluster.password_file)
    with open_prometheus(tmp_path_factory.mktemp("prometheus"), addresses, *login) as ask:
        series(ask, "count(sum_over_time(up[5m]) >= 3) == 3")
        yield ask


def alerts(ask):
    return [alert["labels"] for alert in ask("alerts")["alerts"]]


def test_every_query_of_the_dashboard_has_series(ask):
    queries = [query for query in dashboard_queries() if not CONDITIONAL.search(query)]
    assert queries
    for query in queries:
        assert series(ask, query)
    print(f"{len(queries)} queries have series")


def test_every_rule_runs_on_metrics_that_exist(ask):
    groups = yaml.safe_load((FILES / "alerts.yml").read_text())["groups"]
    queries = [rule["expr"] for group in groups for rule in group["rules"]]
    selectors = set(re.findall(r"tiebeam_\w+(?:\{.*?\})?", " ".join(queries)))
    # Only a damaged node has this one.
    missing = {each for each in selectors if not ask("query", query=each)["result"]}
    assert {each for each in missing if not CONDITIONAL.match(each)} == {"tiebeam_damaged"}

    def health():
        return [rule["health"] for group in ask("rules")["groups"] for rule in group["rules"]]

    wait_for("each rule has run", lambda: "unknown" not in health())
    assert health() == ["ok"] * len(queries)
    print(f"{len(queries)} rules run on {len(selectors)} metrics")


def test_silent_servers_raise_an_alert(ask):
    assert series(ask, 'ALERTS{alertname="TiebeamServersGone"}')


def test_a_dead_node_raises_an_alert(cluster, ask):
    dead = cluster.nodes[2]

    def named():
        return [each["alertname"] for each in alerts(ask) if each.get("instance") == dead.address]

    # One slow scrape raises this alert for a moment.
    before = set(named()) - {"TiebeamNodeDown"}
    dead.kill9()
    wait_for("the alert", lambda: set(named()) - before, pause=0.5)
