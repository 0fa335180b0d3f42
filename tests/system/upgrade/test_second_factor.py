"""No second factor begins while a node of the last release, which asks for no code, is a member."""

import pytest
import tiebeam

from lab.cluster import PASSWORD, Cluster, wait_for
from lab.totp import Factor, enrol
from sign_on.factors import answer
from sign_on.logins import entry, rpc, status
from upgrade.steps import assert_equal_digests, level, upgrade

pytestmark = [pytest.mark.long, pytest.mark.released]
OLD_LEVEL = 24
GROUPS = {"login": {"totp_groups": ["exausers"]}}
JOBS = {"login": {"totp_jobs": ["device_power"]}}
WHY = "older nodes ask for no code; finish the upgrade first"


def make_master(cluster, node):
    cluster.output("master_change", nids=[node.id])
    assert cluster.master() is node


def refusal_of_enrolment(cluster):
    factor = Factor("A" * 32)
    reply = rpc(cluster, "user_login", "dana", PASSWORD, None, factor.code(), factor.secret).json()
    assert "error" in reply, reply
    return reply["error"]["message"]


def assert_the_password_logs_in(cluster):
    assert (answer(cluster, "dana", PASSWORD), status(cluster, "dana", PASSWORD)) == ("token", 200)
    assert not entry(cluster, "dana").get("has_totp")


def test_a_factor_is_refused_until_the_last_node_is_upgraded(older, tmp_path):
    cluster = Cluster(tmp_path, 3)
    first, second, last = cluster.nodes
    first.program = second.program = last.program = older
    with cluster:
        cluster.user("dana", "exausers")
        upgrade(cluster, first)
        upgrade(cluster, second)

        make_master(cluster, first)
        assert WHY in refusal_of_enrolment(cluster)
        ended = cluster.cli("login", "dana", "--enrol", user="dana", stdin="123456\n", check=False)
        assert ended.returncode and WHY in ended.stderr, ended.stderr
        for job, params in [
            ("general_settings", {"changes": GROUPS}),
            ("general_settings", {"changes": JOBS}),
            ("cluster_apply", {"definition": {"settings": GROUPS}}),
        ]:
            refused = cluster.exec(job, params)
            assert refused.name == "DECLINED" and WHY in refused.description, refused
        cluster.output("general_settings", changes={"login": {"token_ttl_s": 9000}})
        assert_the_password_logs_in(cluster)

        make_master(cluster, last)
        assert "at most 3 arguments" in refusal_of_enrolment(cluster)
        with pytest.raises(tiebeam.InvalidParameter, match="no setting login.totp_groups"):
            cluster.exec("general_settings", changes=GROUPS)
        assert_the_password_logs_in(cluster)
        assert level(cluster) == OLD_LEVEL

        upgrade(cluster, last)
        wait_for("the next level", lambda: level(cluster) > OLD_LEVEL)
        assert_the_password_logs_in(cluster)
        cluster.output("general_settings", changes=GROUPS)
        assert answer(cluster, "dana", PASSWORD) == "code_required secret"
        factor, _ = enrol(cluster, "dana")
        make_master(cluster, last)
        assert status(cluster, "dana", PASSWORD) == 401
        assert answer(cluster, "dana", PASSWORD, None, factor.code()) == "token"
        assert_equal_digests(cluster)
