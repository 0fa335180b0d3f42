"""Which image fits an item, and whether it is newer."""

import pytest

from lab.fleet import unfolded

# What the device says, the image's version, and what the image then is.
VERSIONS = [
    ("20.03.0-11", "20.3.0-12", "newer"),
    ("20.03.0-11", "20.3.0-9", "older"),
    ("20", "20.0.1", "newer"),
    ("20", "20.0.0", "no order"),
    ("1.9", "1.10", "newer"),
    ("nc.1.6.19-5-release.arm.2022-02-25T01:38:09+00:00.d20b426", "1.6.19-6", "newer"),
    ("nc.1.6.19-5-release.arm.2022-02-25T01:38:09+00:00.d20b426", "1.6.19-4", "older"),
    ("A43 v2.52 (10/29/2021)", "A43 v2.60 (01/01/2020)", "newer"),
    ("A43 v2.52 (10/29/2021)", "A47 v2.52 (10/29/2021)", "no order"),
    ("A43 v2.52 (10/29/2021)", "A43 v2.52*", "same"),
    ("SE5C620.86B.02.01.0008.C0001.0319", "2.1.9", "newer"),
    ("SE5C620.86B.02.01.0008.C0001.0319", "2.1.7", "older"),
    ("94.02.4B.00.01", "94.02.5C.00.03", "no order"),
    ("9.1.0 Build 27", "9.1.0 Build 36", "no order"),
    ("C27", "C27", "same"),
    *((text, "99.0", "no order") for text in ("C27", "0x0D", "4.0a", "ff", "undefined")),
    *((text, "1.0", None) for text in ("N/A", "na")),
]


def having(fleet, items):
    return fleet.site.machine(model=fleet.model, targets=items)


def status(fleet, key):
    rows = fleet.cluster.output("firmware_status", devices=fleet.devices)["rows"]
    return {row["target"]: row.get(key) for row in rows}


def compared(fleet, pairs):
    having(fleet, {f"T{at}": runs for at, (runs, *_) in enumerate(pairs)})
    for at, (_, version, *_) in enumerate(pairs):
        fleet.image(f"T{at}", version)
    words = status(fleet, "compared")
    return [words[f"T{at}"] for at in range(len(pairs))]


def test_the_texts_of_real_makers_are_compared_by_their_first_dotted_number(fleet):
    assert compared(fleet, VERSIONS) == [word for *_, word in VERSIONS]


def test_a_build_is_newer_than_none_and_older_than_the_next_number(fleet):
    rising = [("20.3.4", "20.3.4-24"), ("20.3.4-24", "20.3.5")]
    falling = [pair[::-1] for pair in rising]
    assert compared(fleet, rising + falling) == ["newer", "newer", "older", "older"]


def test_a_running_version_has_the_order_of_its_image(fleet):
    having(fleet, {"BIOS": "C27"})
    fleet.image("BIOS", "B02", order="22.1")
    assert status(fleet, "compared") == {"BIOS": "no order"}
    fleet.image("BIOS", "C27", order="21.3")
    assert status(fleet, "compared") == {"BIOS": "newer"}


@pytest.mark.parametrize("override", ["to", "older"])
def test_the_version_undefined_is_written_only_on_request(fleet, override):
    bmc = having(fleet, {"ManagementEthernet": {"Version": "undefined", "Updateable": True}})
    image = fleet.image("ManagementEthernet", "2.0")
    params = {"to": image} if override == "to" else {"older": True}
    for lacking, word in [({}, "order"), (params | {"no_way_back": False}, "no_way_back")]:
        [row] = fleet.cluster.exec("firmware_update", fleet.selection(**lacking)).output["rows"]
        assert row["result"] == "declined" and word in row["why"], row
    fleet.update(**params).check()
    assert bmc.writes == [("ManagementEthernet", "2.0")]


def test_a_target_is_called_by_what_stays(fleet):
    dell = [("Previous", "1.2.4"), ("Current", "1.8.2"), ("Installed", "1.8.2")]
    items = {f"{kind}-159-{version}__BIOS.Setup.1-1": version for kind, version in dell}
    names = ["iLO 5", "System ROM", "Redundant System ROM", "Power Supply", "Power Supply"]
    items |= {str(at): {"Name": name, "Version": f"{at}.0"} for at, name in enumerate(names, 1)}
    items["HSBP1"] = {"Name": "Software Inventory", "Version": "6.0"}
    del having(fleet, items).items["HSBP1"]["Id"]
    targets = [*names[:3], "Power Supply 4", "Power Supply 5", "HSBP1"]
    wanted = {target: f"{at}.0" for at, target in enumerate(targets, 1)}
    assert status(fleet, "runs") == wanted | {"BIOS.Setup.1-1": "1.8.2"}
    for pattern in ("1", " system rom ", "Power Supply"):
        fleet.image(pattern, "9.0")
    fitted = {target for target, image in status(fleet, "image").items() if image}
    assert fitted == {"iLO 5", "System ROM", "Power Supply 4", "Power Supply 5"}


def test_software_ids_on_both_sides_count_more_than_the_model(fleet):
    having(fleet, {"NIC": {"Version": "1.0", "SoftwareId": "x710"}})
    fleet.image("NIC", "2.0", fits={"ids": ["X7*"], "models": ["other"], "targets": ["NIC"]})
    fleet.image("NIC", "3.0", fits={"ids": ["e810"], "models": [fleet.model], "targets": ["NIC"]})
    assert status(fleet, "newest") == {"NIC": "2.0"}


@pytest.mark.parametrize(
    ("rule", "wrong", "mended"),
    [
        ("model", {"fits": {"models": ["f"]}}, {"fits": {"models": ["f", "f*"]}}),
        ("maker", {"fits": {"makers": ["Dell*"]}}, {"fits": {"makers": ["ACME"]}}),
        ("software id", {"fits": {"ids": ["158"]}}, {"fits": {"ids": ["159"]}}),
        ("tag", {"tags": ["trial"]}, {"tags": None}),
        ("needs.from", {"needs": {"from": "1.5"}}, {"needs": {"from": "1.0"}}),
    ],
)
def test_no_image_names_the_rule_that_left_the_nearest_image_out(fleet, rule, wrong, mended):
    target = f"Part-{fleet.model}"
    having(fleet, {target: {"Version": "1.0", "SoftwareId": "159"}})
    fleet.image(target, "1.1", fits={"makers": ["Far"], "targets": [target]})
    image = fleet.image(target, "2.0")
    fleet.cluster.output("firmware_image_set", image=image, fields=wrong)
    [row] = fleet.plan()["rows"]
    assert row["result"] == "no_image"
    assert f"nearest: {image} " in row["why"] and rule in row["why"]
    fleet.cluster.output("firmware_image_set", image=image, fields=mended)
    assert [(row["result"], row["image"]) for row in fleet.plan()["rows"]] == [("ready", image)]


def test_a_bmc_that_cannot_be_read_is_one_row_beside_the_others(fleet):
    well, silent = fleet.machines(2, ["BIOS", "PSU"])
    silent.unplug()
    monitor = fleet.cluster.user("mona", "monitor")
    output = monitor.exec("firmware_status", {"devices": fleet.devices, "targets": ["P*"]}).output
    assert unfolded(output, "runs") == {(well.name, "PSU"): "1.0", (silent.name, "*"): None}
    assert unfolded(output, "why")[silent.name, "*"]
