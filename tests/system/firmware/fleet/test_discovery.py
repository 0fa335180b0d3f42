"""Discovery that registers what it finds."""

from lab.fleet import names_in


def discover(site, bmc, **more):
    place = {"addresses": site.farm.host, "port": bmc.port, "credentials": ["bmc"]}
    return site.cluster.exec("device_discover", place | {"add": True} | more)


def added(result):
    return names_in(result.check().output.get("added", ""))


def test_a_found_machine_is_registered_once_and_needs_no_further_trust(site, cluster):
    cluster.output("device_define", {"what": "profile", "name": "r1", "as": {"up_s": 60}})
    bmc = site.farm.add("7")
    assert discover(site, bmc, add=False).revision is None
    assert added(discover(site, bmc, profile="r1", names="web-{serial}")) == ["web-SN-7"]
    entry = cluster.client.config_get("devices/web-SN-7")
    assert (entry["profile"], entry["is"]["serial"]) == ("r1", "SN-7") and entry["pins"]["bmc"]
    [row] = cluster.output("device_status", devices="web-SN-7", checks=["power"])["rows"]
    assert row["power"] == "on"
    assert added(discover(site, bmc)) == []


def test_each_blade_becomes_a_device_that_is_called_by_its_address(site, cluster):
    names = added(discover(site, site.farm.add("8", systems=["Node0", "Node1"])))
    systems = [cluster.client.config_get(f"devices/{name}/bmc/system") for name in names]
    assert systems == ["Node0", "Node1"] and all(name.startswith("bmc-127") for name in names)


def test_a_name_that_is_taken_keeps_its_machine(site, cluster):
    site.machine("SN-9")
    before = cluster.client.config_get("devices/SN-9")
    result = discover(site, site.farm.add("9"), names="{serial}")
    assert cluster.client.config_get("devices/SN-9") == before
    assert added(result) == [] and "SN-9" in f"{result.warnings} {result.output.get('why')}"


def test_a_bmc_that_refuses_the_password_is_not_registered(site):
    bmc = site.farm.add("10")
    bmc.password = "another"
    result = discover(site, bmc)
    assert added(result) == [] and result.output["refused"]
