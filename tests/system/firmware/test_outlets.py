"""An image that runs only after a cut of the power, by Net-SNMP's daemon as the PDU."""

import os

import pytest

from lab.cluster import need, wait_for
from lab.flash import Flash
from lab.neighbour import serving

COMMUNITY = "a-secret-of-the-pdus"
CONTROL = ".1.3.6.1.4.1.318.1.1.4.4.2.1.3"
ON, OFF = "1", "2"
# Gets a folder with a file for each outlet, then `-g OID` or `-s OID integer VALUE`.
OUTLETS = r"""outlet=$1/${3##*.}
case $2 in
-g) printf '%s\ninteger\n%s\n' "$3" "$(tail -n 1 "$outlet")" ;;
-s) echo "$5" >>"$outlet" ;;
esac
"""


@pytest.fixture
def states(site, tmp_path):
    """A function that gives the states which the outlet `pdu7:12` has had."""
    host, port = site.farm.host, next(site.farm.ports)
    outlet, script, settings = tmp_path / "12", tmp_path / "outlets.sh", tmp_path / "settings"
    outlet.write_text(f"{ON}\n")
    script.write_text(OUTLETS)
    # TCP only tells when the daemon is ready.
    settings.write_text(
        f"agentaddress udp:{host}:{port},tcp:{host}:{port}\n"
        f"rwcommunity {COMMUNITY}\n"
        f"pass {CONTROL} /bin/sh {script} {tmp_path}\n"
    )
    argv = [need("snmpd"), "-f", "-Lo", "-C", "-c", settings, "-I", "pass,vacm_conf"]
    environment = os.environ | {"MIBS": "", "SNMP_PERSISTENT_DIR": str(tmp_path)}
    site.cluster.output("credential_set", name="pdus", user="-", secret=COMMUNITY)
    pdu = {"kind": "apc", "credential": "pdus", "port": port}
    # The site's profile gives every device a BMC, which then needs an address.
    site.cluster.output("device_set", devices="pdu7", pdu=pdu, bmc={"address": host})
    with serving(argv, tmp_path / "snmpd.log", (host, port), env=environment):
        yield lambda: outlet.read_text().split()


def test_restart_outlet_cuts_the_feed_once_and_switches_the_machine_on(site, states):
    device = {"outlets": ["pdu7:12"], "look_s": 0.3}
    flash = Flash(site, "CPLD", image={"restart": "outlet"}, device=device, restart="cold").start()
    wait_for("the cut", lambda: OFF in states() or not flash.running)
    flash.host.lose_power()
    flash.bmc.unplug()
    wait_for("the feed", lambda: states()[-1] == ON)
    flash.bmc.plug()
    flash.ends("updated", writes=1)
    assert (states(), flash.host.resets) == ([ON, OFF, ON], ["On"])


def test_restart_outlet_is_declined_for_a_machine_without_outlets(site):
    flash = Flash(site, "CPLD", image={"restart": "outlet"})
    flash.start().ends("declined", writes=0, saying="no outlets")
