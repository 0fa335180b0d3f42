"""Locks begin when no node of the last release is left, and the cluster has got a prefix."""

import pytest
import tiebeam

from consul.agents import administrator
from lab.cluster import Cluster, wait_for
from sign_on.logins import token_status
from upgrade.steps import assert_equal_digests, level, upgrade

pytestmark = [pytest.mark.long, pytest.mark.released]
VALUES = {"report": "web1", "door": {"code": 7}}
PREFIX = {"locks": {"prefixes": ["locks/"]}}
WHY = "0.3.0 on every node"


def make_master(cluster, node):
    cluster.output("master_change", nids=[node.id])
    assert cluster.master() is node


def refusal_of_lock(cluster):
    ended = cluster.cli("lock", "nightly", "--", "echo", "begun", check=False)
    assert ended.returncode not in (0, 75, 76) and ended.stdout == "", ended
    return ended.stderr


def test_locks_wait_for_the_last_node_and_for_a_prefix(older, tmp_path):
    cluster = Cluster(tmp_path, 3)
    first, second, last = cluster.nodes
    first.program = second.program = last.program = older
    with cluster:
        cluster.client.config_set("app/locks", VALUES)
        cluster.user("shop", "exausers")
        permit = {"to": "shop", "may": ["lock"], "paths": ["app/locks"]}
        old_level = level(cluster)
        upgrade(cluster, first)
        upgrade(cluster, second)
        agent = administrator(cluster, first)

        make_master(cluster, first)
        # The old node must archive the same record of this failed login.
        assert token_status(cluster, "eyJ.eyJ.") == 401
        assert WHY in refusal_of_lock(cluster)
        refused = agent.call("PUT", "/v1/session/create", '{"TTL": "15s"}')
        assert refused.status != 200 and WHY in refused.text, refused
        with pytest.raises(tiebeam.InvalidParameter, match="not available in this version"):
            cluster.exec("general_settings", changes=PREFIX)
        with pytest.raises(tiebeam.TiebeamError, match="not available in this version"):
            cluster.output("permit_issue", permit)
        assert "lock_holders" not in cluster.client.call("job_list", [])

        make_master(cluster, last)
        assert "lease_acquire" in refusal_of_lock(cluster)
        refused = agent.call("PUT", "/v1/session/create", '{"TTL": "15s"}')
        assert refused.status != 200 and WHY in refused.text, refused

        upgrade(cluster, last)
        wait_for("the next level", lambda: level(cluster) > old_level)
        setting = cluster.output("settings_list")["locks"]["prefixes"]
        assert setting["value"] == setting["default"] == []
        assert cluster.client.config_get("app/locks") == VALUES
        agent.put("locks/report", "web2")
        assert cluster.client.config_get("app/locks/report") == "web2"
        assert "locks.prefixes" in refusal_of_lock(cluster)
        # A new cluster takes these values only without its prefix.
        assert "prefixes: []" in cluster.cli("cluster", "export").stdout
        declined = cluster.exec("general_settings", changes=PREFIX)
        assert declined.name == "DECLINED" and "it has values" in declined.description, declined

        cluster.output("config_move", {"from": "app/locks", "to": "app/doors"})
        cluster.output("general_settings", changes=PREFIX)
        cluster.output("permit_issue", permit)
        held = cluster.cli("lock", "nightly", "--", "printenv", "TIEBEAM_FENCE", user="shop")
        assert int(held.stdout) > 0
        assert cluster.client.config_get("app/doors") == VALUES | {"report": "web2"}
        assert_equal_digests(cluster)
