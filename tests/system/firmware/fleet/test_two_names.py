"""One machine that is registered twice, as by its BMC's host name and by its IP address."""

import asyncio
import functools

import pytest
from bmc_simulator import tree

from lab.bmcs import Bmc
from lab.cluster import wait_for
from lab.fleet import assert_declined, end_update, unfolded


class TwoPorts(Bmc):
    def __init__(self, farm, name, **shape):
        super().__init__(farm, name, tree.generate(f"SN-{name}", **shape))
        self.alias, self.second_port = f"{name}-again", next(farm.ports)
        self.names = [name, self.alias]

    async def listen(self):
        await super().listen()
        accept, place = (
            functools.partial(self._accept, self._tls),
            (self.farm.host, self.second_port),
        )
        self._second_server = await asyncio.start_server(accept, *place, ssl=self._tls)

    def disconnect(self):
        self._second_server.close()
        super().disconnect()


def trust(site, name, port):
    """Registers the BMC at this port, and returns the warnings as one string."""
    site.cluster.output("device_set", devices=name, bmc={"address": f"{site.farm.host}:{port}"})
    return str(site.cluster.exec("device_trust", devices=name).check().warnings)


@pytest.fixture
def bmc(fleet):
    bmc = fleet.machine(kind=TwoPorts)
    trust(fleet.site, bmc.alias, bmc.second_port)
    return bmc


def test_trust_warns_of_the_other_name(fleet):
    bmc = fleet.machine(kind=TwoPorts)
    warnings = trust(fleet.site, "twin", bmc.second_port)
    assert "one machine" in warnings and bmc.name in warnings


@pytest.mark.parametrize("serial", ["To Be Filled By O.E.M.", "0123456789"])
def test_a_placeholder_joins_no_machines(fleet, site, cluster, serial):
    # Cloned boards share their UUID and their key too.
    identity = {"SerialNumber": serial, "UUID": "7c1d52e4-96ab-4f08-b3d7-5a20c8e1f946"}
    first, second = (site.farm.add(f"{fleet.model}-{at}") for at in (1, 2))
    for bmc in (first, second):
        bmc.host.resource.update(identity)
        assert "one machine" not in trust(site, bmc.name, bmc.port)
    cluster.output("device_hold", devices=first.name, why="on loan")
    assert not cluster.exec("device_power", devices=second.name, to="off").check().warnings


def test_an_update_holds_both_names(fleet, cluster, bmc):
    def is_declined():
        params = {"devices": bmc.alias, "to": "off", "force": True}
        result = fleet.client.exec("device_power", params, reason="-", check=False)
        assert result.name == "DECLINED" and not bmc.host.resets

    fleet.devices = bmc.name
    end_update(fleet, bmc, "ok", is_declined)
    cluster.output("device_power", devices=bmc.alias, to="off")


def test_a_users_hold_covers_both_names(fleet, cluster, bmc):
    cluster.user("alice", "exaadm").exec("device_hold", {"devices": bmc.alias, "why": "on loan"})
    assert_declined(cluster.exec("device_power", devices=bmc.name, to="off"), "on loan")
    [row] = fleet.plan(devices=bmc.name)["rows"]
    assert row["result"] == "declined" and "on loan" in row["why"]


def test_an_action_locks_both_names(cluster, bmc):
    bmc.host.ignores = {"GracefulShutdown"}
    job = cluster.start("device_power", devices=bmc.alias, to="soft_off")
    wait_for("the request", lambda: bmc.host.resets)
    assert cluster.exec("device_power", devices=bmc.name, to="off").name == "DECLINED"
    bmc.host.lose_power()
    cluster.result(job).check()


def test_an_update_of_both_names_writes_once(fleet, bmc):
    output = fleet.update(devices=bmc.names, batch=2).check().output
    assert unfolded(output) == {(bmc.name, "PSU"): "updated", (bmc.alias, "PSU"): "declined"}
    assert len(bmc.writes) == 1


def test_an_action_on_both_names_takes_one_after_the_other(fleet, cluster, bmc):
    bmc.host.ignores = {"GracefulShutdown"}
    job = cluster.start("device_power", devices=bmc.names, to="soft_off")
    wait_for("the request", lambda: bmc.host.resets)
    fleet.goes_on(job, bmc)
    assert bmc.host.resets == ["GracefulShutdown"]
    bmc.host.lose_power()
    output = cluster.result(job).check().output
    assert [output[name]["result"] for name in bmc.names] == ["ok", "ok"]
