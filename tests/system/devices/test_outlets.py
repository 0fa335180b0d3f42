"""PDUs that have separate objects to switch an outlet and to read it, by Net-SNMP's daemon."""

import contextlib
import os
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import pytest

from lab.cluster import PATIENCE, need, own_address, wait_for
from lab.devices import new_name
from lab.neighbour import serving

PORT = 20161
COMMUNITY = "a-write-community"
ENTERPRISES = "1.3.6.1.4.1"
# Gets its folder, then `-g .OID` or `-s .OID integer VALUE`. The file `OID` has an object's value,
# and the file `OID=VALUE` has the object and value that such a write leads to.
AGENT = r"""cd "$1"
oid=${3#.}
if [ "$2" = -g ]; then
    [ -e "$oid" ] && printf '%s\ninteger\n%s\n' "$3" "$(cat "$oid")"
    exit 0
fi
echo "$oid=$5" >>writes
[ -e "$oid=$5" ] || { echo wrong-value; exit 0; }
read -r status value <"$oid=$5"
echo "$value" >"$status"
"""


@dataclass
class Model:
    """The objects of one outlet, below `ENTERPRISES`. `on` and `off` are writes: `OID=VALUE`."""

    pdu: dict
    outlet: str
    on: str
    off: str
    status: str
    reads_on: int
    reads_off: int


def custom(column):
    return f"{ENTERPRISES}.32473.{column}"


PLAIN = {"kind": "oid", "oid": custom(1), "on": 1, "off": 2}
STATUS = {"status": {"oid": custom(2), "on": 7, "off": 8}}
TWO_COMMANDS = PLAIN | STATUS | {"on": 0, "off": 0, "off_oid": custom(3)}
SENTRY3 = "1718.3.2.3.1"
SENTRY4 = "1718.4.1.8.5.1"
RARITAN = "13742.6.4.1.2.1"
GEIST = "21239.5.2.3.5.1"
EATON = "534.6.6.7.6.6.1"


def make(kind, table, index, on, off, status):
    """`on` and `off` are a column and the value to write. `status` is a column, on and off."""
    writes = (f"{table}.{column}.{index}={value}" for column, value in (on, off))
    column, *readings = status
    pdu = {"kind": kind} if isinstance(kind, str) else kind
    return Model(pdu, "8", *writes, f"{table}.{column}.{index}", *readings)


def by_oids(table, unit, on, off, status):
    """A model that is configured as the manual's table says. `unit` stands before the outlet."""

    def oid(column):
        return f"{ENTERPRISES}.{table}.{column}{unit}"

    pdu = {"kind": "oid", "oid": oid(on[0]), "on": on[1], "off": off[1]}
    pdu["status"] = {"oid": oid(status[0]), "on": status[1], "off": status[2]}
    if off[0] != on[0]:
        pdu["off_oid"] = oid(off[0])
    return make(pdu, table, f"{unit}.8".lstrip("."), on, off, status)


MODELS = {
    "oid": make(PLAIN, "32473", "8", on=(1, 1), off=(1, 2), status=(1, 1, 2)),
    "oid-status": make(PLAIN | STATUS, "32473", "8", on=(1, 1), off=(1, 2), status=(2, 7, 8)),
    "oid-off_oid": make(TWO_COMMANDS, "32473", "8", on=(1, 0), off=(3, 0), status=(2, 7, 8)),
    "sentry3": make("sentry3", SENTRY3, "1.1.8", on=(11, 1), off=(11, 2), status=(5, 1, 0)),
    # These follow the SNMP driver of OpenStack Ironic.
    "sentry4": by_oids(SENTRY4, ".1.1", on=(2, 1), off=(2, 2), status=(1, 11, 10)),
    "raritan": by_oids(RARITAN, ".1", on=(2, 1), off=(2, 0), status=(3, 7, 8)),
    "geist": by_oids(GEIST, "", on=(6, 2), off=(6, 4), status=(4, 1, 2)),
    # Ironic's description has off in column 3 and on in column 4, as Network UPS Tools does.
    # Ironic's constants are swapped. The index is the unit in a chain, then the outlet.
    "eaton": by_oids(EATON, ".0", on=(4, 0), off=(3, 0), status=(2, 1, 0)),
}


class Pdu:
    def __init__(self, folder, model, reads):
        self.folder = folder
        self.model = model
        self.host = own_address()
        (folder / "writes").touch()
        for write, value in ((model.on, model.reads_on), (model.off, model.reads_off)):
            self._put(write, f"{ENTERPRISES}.{model.status} {value}")
            # An object for commands reads as "no action".
            self._put(write.partition("=")[0], 0)
        self._put(model.status, model.reads_on if reads is None else reads)

    def _put(self, name, content):
        (self.folder / f"{ENTERPRISES}.{name}").write_text(f"{content}\n")

    def writes(self):
        return (self.folder / "writes").read_text().replace(f"{ENTERPRISES}.", "").split()


@contextlib.contextmanager
def open_pdu(folder, model, reads=None):
    """A PDU whose outlet is on, or reads as `reads`."""
    pdu = Pdu(folder, model, reads)
    (folder / "agent").write_text(AGENT)
    (folder / "settings").write_text(
        f"agentaddress udp:{pdu.host}:{PORT},tcp:{pdu.host}:{PORT}\n"
        f"rwcommunity {COMMUNITY}\n"
        f"pass .{ENTERPRISES} /bin/sh {folder}/agent {folder}\n"
    )
    argv = [need("snmpd"), "-f", "-Lo", "-C", "-c", "settings", "-I", "pass,vacm_conf"]
    environment = os.environ | {"MIBS": "", "SNMP_PERSISTENT_DIR": str(folder / "state")}
    with serving(argv, folder / "snmpd.log", (pdu.host, PORT), env=environment):
        yield pdu


def start_reboot(cluster, *pdus):
    """Reboots a new machine that hangs on these PDUs, and returns the job's id."""
    outlets = []
    for pdu in pdus:
        name = new_name()
        cluster.output("credential_set", name=name, user="-", secret=COMMUNITY)
        fields = pdu.model.pdu | {"credential": name, "port": PORT}
        cluster.output("device_set", devices=name, address=pdu.host, pdu=fields)
        outlets.append(f"{name}:{pdu.model.outlet}")
    machine = new_name()
    # The machine counts as up while the agent's TCP port accepts.
    signs = {"address": pdus[0].host, "checks": [f"port:{PORT}"], "down_s": 10, "up_s": 10}
    cluster.output("device_set", signs, devices=machine, outlets=outlets, ladder=["outlet"])
    return cluster.start("device_reboot", devices=machine)


@pytest.fixture(scope="module")
def reboots(cluster, tmp_path_factory):
    """A future of PDU and job id for each model. Each cut lasts 10 s, so all run at once."""
    with contextlib.ExitStack() as stack, ThreadPoolExecutor(1) as starter:

        def start(name):
            pdu = stack.enter_context(open_pdu(tmp_path_factory.mktemp("pdu"), MODELS[name]))
            return pdu, start_reboot(cluster, pdu)

        futures = {name: starter.submit(start, name) for name in MODELS}
        for future in futures.values():
            future.exception(PATIENCE)
        yield futures


@pytest.mark.parametrize("name", MODELS)
def test_an_outlet_is_switched_off_and_on_once(cluster, reboots, name):
    pdu, job = reboots[name].result()
    result = cluster.result(job)
    assert pdu.writes() == [pdu.model.off, pdu.model.on], result
    assert result.ok, result


@pytest.mark.parametrize(
    "feeds",
    [[("oid", 0)], [("oid-status", 9)], [("oid", None), ("oid", 0)]],
    ids=["command-object", "status-object", "second-feed"],
)
def test_nothing_is_written_if_an_outlet_reads_as_neither(cluster, tmp_path_factory, feeds):
    with contextlib.ExitStack() as stack:
        pdus = [
            stack.enter_context(open_pdu(tmp_path_factory.mktemp("pdu"), MODELS[name], reads))
            for name, reads in feeds
        ]
        job = start_reboot(cluster, *pdus)

        def writes():
            return [write for pdu in pdus for write in pdu.writes()]

        wait_for("the end of the job", lambda: writes() or cluster.client.wait(job, 1))
        assert not writes()
        assert not cluster.result(job).ok
