"""Images from Dell's catalog: what they fit, and how they are planned and written."""

import pytest
from bmc_simulator.dell import BIOS, CPLD, DISK, IDRAC, MELLANOX, PORTS, PSU, SLOT_PORTS
from bmc_simulator.dell_catalog import Package, export

from lab.bmcs import Idrac, Script, dell
from lab.rack import column

COMPONENTS = {
    IDRAC: "bmc",
    BIOS: "bios",
    CPLD: "cpld",
    dell.RAID: "raid",
    PORTS[0]: "nic",
    dell.BACKPLANE: "backplane",
    PSU: "psu",
    DISK: "other",
}


def load(rack, *packages, **params):
    rack.put(export(packages))
    loaded = rack.load(**params)
    assert sorted(loaded["added"]) == sorted(package.image for package in packages), loaded


def test_each_package_gets_its_component(rack):
    packages = [Package(part, "99.0") for part in COMPONENTS]
    load(rack, *packages, all=True)
    images = rack.images()
    found = {each.part: images[each.image].get("component", "other") for each in packages}
    assert found == COMPONENTS


def test_the_system_id_decides_where_the_idrac_has_one(rack):
    relabelled, other = rack.machine(Idrac), rack.machine(Idrac, model="R650")
    relabelled.host.resource["Model"], other.host.resource["Model"] = "VxRail", "PowerEdge R750"
    load(rack, package := Package(BIOS, "1.15.2", ["R640", "R750"]))
    status = rack.status()
    assert column(status, relabelled, "image") == {BIOS: package.image}
    assert column(status, other, "image") == {}


def test_the_model_decides_where_the_idrac_has_no_system_id(rack):
    r750, longer = (rack.machine(Idrac, early=True, model=model) for model in ("R750", "R750xa"))
    r750.host.resource["Model"] = "OEMR R750"
    load(rack, package := Package(BIOS, "1.15.2"))
    status = rack.status()
    assert [column(status, bmc, "image") for bmc in (r750, longer)] == [{"BIOS": package.image}, {}]


@pytest.mark.parametrize(
    ("pci", "model", "fits"),
    [
        (MELLANOX, "R750", True),
        (("15b3", "a2d6", "", ""), "R750", True),
        ((*MELLANOX[:3], "0129"), "R750", False),
        (MELLANOX, "R640", False),
    ],
    ids=["all four", "empty ones", "another card", "another system"],
)
def test_pci_ids_fit_an_item_without_a_software_id(rack, pci, model, fits):
    port = SLOT_PORTS[0]
    bmc = rack.machine(Idrac, parts=[BIOS, DISK, port])
    load(rack, package := Package(port, "24.42.10.00", [model], pci=pci), all=True)
    assert column(rack.status(), bmc, "image") == ({port: package.image} if fits else {})


@pytest.mark.parametrize("ports", [PORTS, SLOT_PORTS], ids=["by id", "by PCI ids"])
def test_one_package_serves_all_ports(rack, ports):
    bmc = rack.machine(Idrac, parts=ports)
    load(rack, Package(ports[0], "99.0"))
    results = column(rack.update().check(), bmc)
    assert results[ports[0]] == "updated" and results[ports[1]] in ("updated", "already")
    assert (len(bmc.posts), bmc.host.boots) == (1, 1)


def test_a_package_that_failed_is_not_sent_for_the_next_port(rack):
    bmc = rack.machine(Idrac, parts=[*PORTS, PSU])
    bmc.scripts[PORTS[0]] = Script(fails=dell.MESSAGES["RED007"])
    load(rack, Package(PORTS[0], "22.71.3"), Package(PSU, "00.3B.1C"))
    assert column(rack.update(), bmc) == {PORTS[0]: "failed", PORTS[1]: "not_run", PSU: "updated"}
    assert len(bmc.posts) == 2


@pytest.mark.parametrize(
    ("part", "old", "new"), [(DISK, "MZ99", "MB01"), (PSU, "00.9F.10", "00.2A.3C")]
)
def test_versions_without_an_order_go_by_date(rack, part, old, new):
    bmc = rack.machine(Idrac, parts=[part])
    # The later moment has the earlier text.
    older = Package(part, old, date="2026-03-02T01:00:00+05:30")
    newer = Package(part, new, date="2026-03-01T23:00:00-06:00")
    load(rack, newer, older)
    plan = rack.plan(no_way_back=True)
    assert (column(plan, bmc), column(plan, bmc, "to")) == ({part: "ready"}, {part: new})
    bmc.set_version(part, new)
    assert column(rack.plan(), bmc) == {part: "already"}
    assert column(rack.plan(to=older.image), bmc) != {part: "ready"}
    assert column(rack.plan(to=older.image, older=True), bmc) == {part: "ready"}


@pytest.mark.parametrize(
    ("part", "earlier", "offered", "later"),
    [(PSU, "00.1B.53", "00.1D.7D", "00.2A.2B"), (DISK, "DL61", "DL63", "DL70")],
    ids=["power supply", "disk"],
)
def test_an_old_catalog_downgrades_no_replaced_part(rack, part, earlier, offered, later):
    bmc = rack.machine(Idrac, parts=[part])
    load(rack, Package(part, offered))
    bmc.set_version(part, earlier)
    assert column(rack.plan(no_way_back=True), bmc) == {part: "ready"}
    bmc.set_version(part, later)
    plan = rack.plan(no_way_back=True)
    assert column(plan, bmc) == {part: "declined"}
    assert "older" in column(plan, bmc, "why")[part]
    assert column(rack.status(), bmc, "compared")[part] != "newer"
    assert column(rack.plan(no_way_back=True, older=True), bmc) == {part: "ready"}


def test_a_lower_number_is_older_whatever_its_date(rack):
    bmc = rack.machine(Idrac)
    load(rack, Package(BIOS, "1.7.0"))
    assert column(rack.plan(), bmc).get(BIOS) != "ready"


def test_the_idrac_is_the_way_back_for_most_components(rack):
    bmc = rack.machine(Idrac, parts=COMPONENTS)
    load(rack, *(Package(part, "99.0") for part in COMPONENTS))
    plan = rack.plan()
    wanted = dict.fromkeys(COMPONENTS, "ready") | dict.fromkeys([CPLD, DISK], "declined")
    assert column(plan, bmc) == wanted
    notes = column(plan, bmc, "why")
    assert set(notes) == set(COMPONENTS) and "no_way_back" in notes[CPLD]


def with_rollback(part, flag):
    wrapper = f'<FMPWrapperInformation><Update rollback="{flag}"/></FMPWrapperInformation>'
    children = f"<FMPWrappers>{wrapper}</FMPWrappers>"
    return Package(part, "99.0", children=children, device_children="<RollbackInformation/>")


@pytest.mark.parametrize("part", [dell.RAID, CPLD])
def test_a_package_that_denies_a_rollback_needs_another_way_back(rack, part):
    bmc = rack.machine(Idrac, parts=[part, DISK])
    load(rack, with_rollback(part, "false"), with_rollback(DISK, "true"))
    plan = rack.plan()
    assert column(plan, bmc) == {part: "declined", DISK: "ready"}
    assert "no_way_back" in column(plan, bmc, "why")[part]
    assert column(rack.plan(no_way_back=True), bmc)[part] == "ready"
    load(rack, Package(part, bmc.versions[part]))
    assert column(rack.plan(), bmc)[part] == "ready"


def test_a_rollback_without_an_image_points_to_the_idrac(rack):
    bmc = rack.machine(Idrac, parts=[BIOS])
    rack.cluster.output("firmware_snapshot_create", name=rack.name, devices=bmc.name)
    load(rack, Package(BIOS, "1.15.2"))
    assert "iDRAC" in column(rack.plan(), bmc, "why")[BIOS]
    rack.update().check()
    [row] = rack.plan(snapshot=rack.name).output["rows"]
    assert row["result"] == "no_image" and "iDRAC" in row["why"], row


def needing(part, version, tag="Dependency", more='componentType="FRMW"'):
    """A BIOS package with a prerequisite."""
    attributes = f'componentID="{dell.PARTS[part].component}" version="{version}" {more}'
    element = f'<{tag} {attributes}><Display lang="en">Needed first</Display></{tag}>'
    return Package(BIOS, "1.15.2", device_children=element)


def test_a_package_is_declined_until_its_prerequisite_runs(rack):
    bmc = rack.machine(Idrac)
    load(rack, package := needing(IDRAC, "7.00.00.00"))
    plan = rack.plan()
    assert column(plan, bmc) == {BIOS: "declined"}
    why = column(plan, bmc, "why")[BIOS]
    assert "iDRAC" in why and "7.00.00.00" in why, why
    assert rack.images()[package.image]["needs"] == {"versions": {"25227": "7.00.00.00"}}
    flash = rack.flash(bmc, BIOS, image=package.image)
    flash.start().ends("declined", writes=0, saying="7.00.00.00")
    for version in ("7.00.00.00", "10.00.00.00"):
        bmc.set_version(IDRAC, version)
        assert column(rack.plan(), bmc) == {BIOS: "ready"}


def test_the_same_plan_may_install_the_prerequisite_first(rack):
    bmc = rack.machine(Idrac)
    load(rack, needing(IDRAC, "7.00.00.00"), Package(IDRAC, "6.10.00.00"))
    assert column(rack.plan(), bmc) == {IDRAC: "ready", BIOS: "declined"}
    load(rack, Package(IDRAC, "7.10.30.00"))
    assert column(rack.plan(targets=[BIOS]), bmc) == {BIOS: "declined"}
    rack.update().check()
    assert bmc.writes == [(IDRAC, "7.10.30.00"), (BIOS, "1.15.2")]


@pytest.mark.parametrize("part", [BIOS, CPLD], ids=["the package itself", "a later target"])
def test_a_prerequisite_that_would_come_too_late_does_not_count(rack, part):
    bmc = rack.machine(Idrac, parts=[BIOS, CPLD])
    load(rack, needing(part, "1.10.0"), Package(CPLD, "1.10.0"))
    assert column(rack.plan(no_way_back=True), bmc) == {BIOS: "declined", CPLD: "ready"}


def test_the_highest_of_several_prerequisites_for_one_part_counts(rack):
    bmc = rack.machine(Idrac)
    elements = [needing(IDRAC, f"{major}.00.00.00").device_children for major in (5, 10, 6)]
    load(rack, Package(BIOS, "1.15.2", device_children="".join(elements)))
    assert column(rack.plan(), bmc) == {BIOS: "declined"}


@pytest.mark.parametrize(
    "options",
    [{"tag": "SoftDependency"}, {"more": 'componentType="FRMW" context="OS"'}],
    ids=["soft", "within the OS"],
)
def test_a_dependency_that_does_not_bind_the_idrac_only_warns(rack, options):
    bmc = rack.machine(Idrac)
    rack.put(export([needing(IDRAC, "7.00.00.00", **options)]))
    warnings = rack.cluster.exec("firmware_image_load", rack.call()).check().warnings
    assert any("ignored" in line for line in warnings), warnings
    assert column(rack.plan(), bmc) == {BIOS: "ready"}


def test_a_prerequisite_that_the_idrac_does_not_list_is_named(rack):
    bmc = rack.machine(Idrac)
    load(rack, needing(dell.RAID, "99.0"))
    plan = rack.plan()
    notes = [column(plan, bmc, "why")[BIOS], *plan.warnings]
    assert any(dell.PARTS[dell.RAID].component in note for note in notes), notes


def test_a_second_load_warns_if_the_stored_image_lacks_a_prerequisite(rack):
    load(rack, package := Package(BIOS, "1.15.2"), all=True)
    call = rack.call(all=True)
    assert not rack.cluster.exec("firmware_image_load", call).check().warnings
    package.device_children = needing(IDRAC, "7.00.00.00").device_children
    rack.put(export([package]))
    warnings = rack.cluster.exec("firmware_image_load", call).check().warnings
    assert any(package.image in line and "needs" in line for line in warnings), warnings


def test_a_described_image_is_planned_as_on_any_bmc(rack):
    bmc = rack.machine(Idrac, parts=[BIOS, DISK])
    rack.image(BIOS, "1.15.2", component="bios")
    rack.image(DISK, "MB01")
    assert column(rack.plan(), bmc)[BIOS] == "declined"
    assert column(rack.plan(no_way_back=True), bmc).get(DISK) != "ready"


@pytest.mark.parametrize(
    ("reboot_required", "restart", "boots"),
    [(False, "none", 0), (False, "host", 1), (True, "none", 1)],
    ids=["applied at once", "scheduled", "required"],
)
def test_the_host_restarts_if_catalog_or_idrac_ask_for_it(rack, reboot_required, restart, boots):
    bmc = rack.machine(Idrac, parts=[PSU])
    load(rack, Package(PSU, "00.3B.1C", restart=restart, reboot_required=reboot_required))
    assert column(rack.update(), bmc) == {PSU: "updated"}
    assert bmc.host.boots == boots


def test_the_idracs_own_package_never_restarts_the_host(rack):
    bmc = rack.machine(Idrac)
    load(rack, Package(IDRAC, "7.10.30.00", reboot_required=True))
    assert column(rack.update(), bmc) == {IDRAC: "updated"}
    assert not bmc.host.resets
