"""What each maker's BMC is sent, and how few requests a look takes."""

import pytest
from bmc_simulator.tree import INVENTORY, MANAGER, ROOT

from lab.bmcs import (
    Ami,
    CrayEx,
    Idrac,
    Ilo,
    OpenBmc,
    Supermicro,
    Xcc,
    dell,
    hpe,
    lenovo,
    openbmc,
    supermicro,
)
from lab.rack import column


def sent(rack, bmc, target):
    """Updates one target without a restart, and returns the request."""
    before = bmc.versions
    rack.flash(bmc, target, restart="none").start().ends("updated", writes=1)
    assert bmc.versions == before | {target: "9.0"}
    [post] = bmc.posts
    return post


@pytest.mark.parametrize(("kind", "target"), [(Idrac, dell.BIOS), (Ilo, hpe.ROM)])
def test_dell_and_hpe_get_no_targets(rack, kind, target):
    assert "Targets" not in sent(rack, rack.machine(kind), target)


def test_cray_gets_the_item_and_ami_the_component(rack):
    assert sent(rack, rack.machine(CrayEx), "Recovery")["Targets"] == [f"{INVENTORY}/Recovery"]
    assert sent(rack, rack.machine(Ami), "MB_CPLD1")["UpdateComponent"] == "MB_CPLD"


@pytest.mark.long
@pytest.mark.parametrize("fetches", [True, False], ids=["fetch", "upload"])
@pytest.mark.parametrize("target", ["UEFI", "BMC-Primary", "BMC-Backup"])
def test_lenovo_gets_a_target_only_for_the_backup(rack, target, fetches):
    post = sent(rack, rack.machine(Xcc, fetches=fetches), target)
    assert post.get("Targets", []) == ([lenovo.BACKUP] if target == "BMC-Backup" else [])


@pytest.mark.long
@pytest.mark.parametrize("target", [openbmc.BMC, openbmc.HOST])
def test_openbmc_gets_the_manager_or_the_item(rack, target):
    bmc = rack.machine(OpenBmc)
    wanted = openbmc.MANAGER if target == openbmc.BMC else bmc.items[target]["@odata.id"]
    assert sent(rack, bmc, target)["Targets"] == [wanted]


@pytest.mark.long
@pytest.mark.parametrize(
    ("shape", "target", "wanted"),
    [
        ({}, "BIOS", f"{INVENTORY}/BIOS"),
        ({"lists_items": False}, "BMC", MANAGER),
        ({"lists_items": False}, "BIOS", supermicro.SYSTEM),
        ({"fetches": False}, "BMC", MANAGER),
        ({"fetches": False}, "BIOS", f"{supermicro.SYSTEM}/Bios"),
        ({"fetches": False}, "CPLD_Motherboard", f"{INVENTORY}/CPLD_Motherboard"),
    ],
    ids=["listed", "manager", "system", "upload BMC", "upload BIOS", "upload CPLD"],
)
def test_supermicro_gets_a_target_that_it_allows(rack, shape, target, wanted):
    assert sent(rack, rack.machine(Supermicro, **shape), target)["Targets"] == [wanted]


def items_read(rack, bmc):
    """Checks the versions of one `firmware_status`, and returns the items that cost a request."""
    bmc.reads.clear()
    assert column(rack.status(), bmc, "runs") == bmc.versions
    return [path.rpartition("/")[2] for path, _ in bmc.reads if path.startswith(f"{INVENTORY}/")]


@pytest.mark.parametrize("kind", [Idrac, Ilo])
def test_the_inventory_is_expanded_where_the_root_offers_that(rack, kind):
    assert items_read(rack, rack.machine(kind)) == []


@pytest.mark.long
@pytest.mark.parametrize("status", [400, 501, None], ids=["400", "501", "ignored"])
def test_an_expansion_that_does_not_work_falls_back_to_single_items(rack, status):
    bmc = rack.machine(Ilo)
    bmc.refuses["expand"], bmc.ignores_expand = status, status is None
    assert set(items_read(rack, bmc)) == {"1", "2", "3"}
    assert any(path == INVENTORY and "$expand" in query for path, query in bmc.reads)


@pytest.mark.long
def test_previous_and_current_items_cost_no_request(rack):
    bmc = rack.machine(Idrac)
    del bmc.tree[ROOT]["ProtocolFeaturesSupported"]
    assert {name.partition("-")[0] for name in items_read(rack, bmc)} == {"Installed"}
    assert not any(query for _, query in bmc.reads)
