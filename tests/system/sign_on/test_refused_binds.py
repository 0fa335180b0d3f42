"""The password of `bind_dn` changes in a directory that locks an account at its third failure."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from lab.buckets import session
from lab.cluster import PATIENCE, wait_for
from lab.slapd import BASE, READER, open_slapd

POLICY = f"cn=policy,{BASE}"


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster(2)


@pytest.fixture
def directory(cluster, tmp_path):
    overlay = f"moduleload ppolicy\noverlay ppolicy\nppolicy_default {POLICY}"
    with open_slapd(tmp_path, more=overlay) as slapd:
        rules = {"pwdAttribute": "userPassword", "pwdLockout": "TRUE", "pwdMaxFailure": "3"}
        slapd.add(POLICY, objectClass=["device", "pwdPolicy"], **rules)
        cluster.output("user_ldap_set", slapd.settings(urls=[slapd.url(), slapd.url("ldap")]))
        for node in cluster.nodes:
            assert status_at(cluster, node, slapd.person("staff"), slapd.password) == 200
        slapd.change(READER, "replace", "userPassword", "the-new-password")
        yield slapd
    for name, user in cluster.output("user_list").items():
        if "source" in user:
            cluster.output("user_delete", username=name)


def status_at(cluster, node, name, password):
    """Each node verifies the logins to its own console."""
    form, key = {"name": name, "password": password}, {"tiebeam-key": "0123456789abcdef"}
    with session(cluster) as http:
        answer = http.post(f"{node.url}/console/session", json=form, headers=key)
    return 200 if answer.is_success else answer.status_code


def burst(cluster, logins=24):
    def attempt(number):
        return status_at(cluster, cluster.nodes[number % 2], f"person{number}", "secret")

    with ThreadPoolExecutor(8) as pool:
        return set(pool.map(attempt, range(logins)))


@pytest.mark.parametrize("remedy", ["user_ldap_set", "user_ldap_test"])
def test_each_node_binds_once_until_the_remedy(cluster, directory, remedy):
    assert burst(cluster) == {503}
    print(f"24 logins at 2 nodes, with 2 servers: {directory.refused_binds()} refused binds")
    assert directory.refused_binds() == 2
    if remedy == "user_ldap_set":
        cluster.output(remedy, directory.settings(password="the-new-password"))
    else:
        directory.change(READER, "replace", "userPassword", directory.password)
        # One login at each node is enough, and ends well within the pause.
        assert burst(cluster, logins=2) == {503}
        cluster.output(remedy)
    for node in cluster.nodes:
        login = (cluster, node, directory.person("staff"), directory.password)
        # The pause would end by itself after a minute.
        wait_for("a login", lambda login=login: status_at(*login) == 200, limit=40)


@pytest.mark.long
def test_the_pause_ends_by_itself_and_the_next_is_longer(cluster, directory):
    def refused_binds():
        assert status_at(cluster, cluster.master(), "jane", "secret") == 503
        return directory.refused_binds()

    assert refused_binds() == refused_binds() == 1
    wait_for("a second try", lambda: refused_binds() > 1, limit=60 + PATIENCE, pause=1)
    time.sleep(65)
    assert refused_binds() == 2
