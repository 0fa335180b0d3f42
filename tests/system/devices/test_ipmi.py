"""`ipmitool` ends with the same line for a slow BMC, a wrong login and a missing key."""

import json

import pytest

from lab.devices import new_name, register, status, trust
from lab.ipmi import is_rakp_1, open_ipmi, proposes_suite_17


@pytest.fixture
def bmc(tmp_path):
    with open_ipmi(tmp_path) as bmc:
        yield bmc


# After 3.5 s, the response meets a repeated request, and `ipmitool` also calls its HMAC invalid.
@pytest.mark.parametrize(
    "delay_s", [3.5, pytest.param(600, marks=pytest.mark.long)], ids=["late", "never"]
)
def test_a_late_login_is_silent_and_starts_no_pause(cluster, bmc, delay_s):
    device = register(cluster, bmc)
    bmc.delay_s = lambda packet: delay_s if is_rakp_1(packet) else 0
    row = status(cluster, device, "power")
    assert row["power"] == "silent", row

    bmc.delay_s = lambda _: 0
    assert status(cluster, device, "power")["power"] == "on"


@pytest.mark.long
def test_answer_s_gives_a_slow_login_its_time(cluster, bmc):
    device = register(cluster, bmc, bmc={"answer_s": 30})
    bmc.delay_s = lambda packet: 3.5 if is_rakp_1(packet) else 0
    row = status(cluster, device, "power")
    assert row["power"] == "on", row


@pytest.mark.parametrize("wrong", ["secret", "user"])
def test_a_wrong_login_is_refused_and_not_repeated(cluster, bmc, wrong):
    device = register(cluster, bmc)
    cluster.output("credential_set", bmc.credential | {wrong: "a-typing-error"}, name=device)
    row = status(cluster, device, "power")
    assert row["power"] == "refused", row

    packets = []
    bmc.loses = packets.append
    assert status(cluster, device, "power")["power"] == "refused"
    assert not any(map(is_rakp_1, packets))


@pytest.mark.parametrize(
    "answers", [True, pytest.param(False, marks=pytest.mark.long)], ids=["refused", "unanswered"]
)
def test_the_other_suite_is_tried_after_the_pinned_one(cluster, bmc, answers):
    # The simulator never had suite 17, so that pin can only come from an import.
    device = new_name()
    cluster.output("credential_set", bmc.credential, name=device)
    access = bmc.access | {"credential": device}
    entry = {"address": bmc.host, "bmc": access, "pins": {"cipher": 17}}
    cluster.output("device_import", format="yaml", text=json.dumps({device: entry}))
    assert cluster.client.config_get(f"devices/{device}/pins/cipher") == 17
    if not answers:
        bmc.loses = proposes_suite_17
    row = status(cluster, device, "power")
    assert row["power"] == "on", row


@pytest.mark.long
def test_trust_pins_suite_3_if_17_gets_no_answer(cluster, bmc):
    bmc.loses = proposes_suite_17
    device = register(cluster, bmc)
    assert cluster.client.config_get(f"devices/{device}/pins/cipher") == 3


def test_a_bmc_key_is_named_as_the_cause(cluster, tmp_path):
    with open_ipmi(tmp_path, key=b"sixteen-byte-key") as bmc:
        assert "Kg" in trust(cluster, register(cluster, bmc, trusted=False))
