"""389 Directory Server, which refuses Active Directory's term for nested groups."""

import pytest

from lab.dirsrv import open_dirsrv
from sign_on.logins import entry, log_in, status, token_status, wait_for_mark

pytestmark = pytest.mark.long


def test_members_log_in_and_leavers_are_noticed(make_cluster):
    cluster = make_cluster()
    with open_dirsrv() as server:
        names = stays, moved, locked = [server.person("ops") for _ in range(3)]
        cluster.output("user_ldap_set", server.settings(recheck_s=5))
        assert cluster.output("user_ldap_test", username=stays)[0]["groups"] == ["exaadm"]
        tokens = [log_in(cluster, name, server.password) for name in names]
        assert entry(cluster, stays)["additional_groups"] == []
        assert status(cluster, server.person(), server.password) == 401
        server.move(moved, "ops")
        server.change(server.dn(locked), "add", "nsAccountLock", "TRUE")
        for name in (moved, locked):
            wait_for_mark(cluster, name, "left")
        assert [token_status(cluster, token) for token in tokens] == [200, 401, 401]
