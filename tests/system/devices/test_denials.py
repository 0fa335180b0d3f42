"""401s: BMCs deny correct logins now and then, and they lock accounts after wrong ones."""

import pytest

from lab.cluster import wait_for
from lab.devices import register, status
from lab.redfish import SYSTEM
from lab.time_limits import time_limit

# Below the third pause, of 30 s, and far above the second, of 2 s.
SHORT_PAUSE_LIMIT_S = time_limit(25)


def power(cluster, device):
    return status(cluster, device, "power")["power"]


def test_one_401_for_a_login_that_has_worked_is_not_seen(cluster, bmc):
    device = register(cluster, bmc)
    bmc.spurious_denials = 1
    row = status(cluster, device, "power")
    assert (row["power"], row.get("why"), bmc.denials) == ("on", None, 1)


def test_a_success_begins_the_count_anew(cluster, bmc):
    device = register(cluster, bmc)
    for _ in range(3):
        bmc.spurious_denials = 1
        assert power(cluster, device) == "on"
    assert bmc.denials == 3


@pytest.mark.timed
def test_two_401s_pause_the_login_briefly(cluster, bmc):
    device = register(cluster, bmc)
    bmc.spurious_denials = 2
    assert power(cluster, device) == "refused"
    wait_for("a login", lambda: power(cluster, device) == "on", SHORT_PAUSE_LIMIT_S, pause=0.5)
    assert bmc.denials == 2


@pytest.mark.timed
def test_the_third_401_begins_a_longer_pause(cluster, bmc):
    device = register(cluster, bmc)
    bmc.spurious_denials = 100

    def is_denied_thrice():
        assert power(cluster, device) == "refused"
        return bmc.denials >= 3

    wait_for("the third attempt", is_denied_thrice, SHORT_PAUSE_LIMIT_S, pause=0.5)
    assert [power(cluster, device) for _ in range(5)] == ["refused"] * 5
    assert bmc.denials == 3

    bmc.spurious_denials = 0
    cluster.output("credential_set", bmc.credential, name=device)
    assert power(cluster, device) == "on"


def test_a_new_credential_that_is_denied_gets_one_attempt(cluster, bmc):
    device = register(cluster, bmc)
    cluster.output("credential_set", bmc.credential, name=device, secret="a-typing-error")
    assert [power(cluster, device) for _ in range(5)] == ["refused"] * 5
    assert bmc.denials == 1


def test_a_cycle_sends_on_in_spite_of_several_401s(cluster, bmc):
    device = register(cluster, bmc, down_s=5, up_s=10)
    reads_while_off = []

    def deny_after_off_was_read(request):
        if request.path == SYSTEM and bmc.system["PowerState"] == "Off":
            reads_while_off.append(request)
            if len(reads_while_off) == 2:
                bmc.spurious_denials = 3

    bmc.intercept = deny_after_off_was_read
    result = cluster.exec("device_power", devices=device, to="cycle")
    assert (bmc.resets, bmc.denials) == (["ForceOff", "On"], 3), result
    assert result.ok, result
