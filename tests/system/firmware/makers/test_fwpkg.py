"""HPE's .fwpkg files, which describe themselves."""

import hashlib
import json

import pytest

from lab.bmcs import Ilo, image_bytes
from lab.bmcs.hpe import CPLD, ILO, ROM
from lab.hpe_packages import fwpkg, payload
from lab.rack import column

NEW_ROM = "A47 v2.90 (09/21/2023)"


def load(rack, description, content=b"firmware"):
    """Returns the stored image."""
    rack.put({"new.fwpkg": fwpkg(description, content)})
    [name] = rack.load("new.fwpkg")["added"]
    return rack.images()[name]


@pytest.mark.parametrize("form", ["FWPKG-v2", "FWPKG"])
def test_the_ilo_gets_the_whole_package_or_its_member(rack, form):
    bmc, content = rack.machine(Ilo), image_bytes(ROM, NEW_ROM, "host")
    load(rack, payload(ROM, "2.90_09-21-2023", PackageFormat=form), content)
    assert column(rack.update(no_way_back=True), bmc) == {ROM: "updated"}
    whole = (rack.folder / "new.fwpkg").read_bytes()
    assert [update.file for update in bmc.updates] == [whole if form == "FWPKG-v2" else content]


@pytest.mark.parametrize("source", ["rom.pldm.fwpkg", ""], ids=["file", "folder"])
@pytest.mark.parametrize("is_zip", [True, False])
def test_the_json_beside_a_package_wins(rack, source, is_zip):
    content = fwpkg(payload(ROM, "1.00"), b"firmware") if is_zip else b"no zip"
    beside = json.dumps(payload(ROM, "2.90")).encode()
    rack.put({"rom.pldm.fwpkg": content, "rom.pldm.json": beside})
    assert rack.load(source)["refused"] == {}
    [image] = rack.images().values()
    assert image["version"].startswith("2.90")
    assert image["file"]["sha256"] == hashlib.sha256(content).hexdigest()


def test_a_description_of_the_site_beside_a_package_is_read_as_that(rack):
    fields = {"file": "rom.fwpkg", "version": "2.90", "fits": {"ids": ["1"]}}
    rack.put({"own/rom.fwpkg": b"firmware", "own/rom.json": json.dumps(fields).encode()})
    assert rack.load("own/") == {"added": ["rom"], "known": [], "refused": {}}


def test_the_case_of_keys_does_not_count(rack):
    spelled = {"DirectFlashOk": None, "DirectFlashOK": True, "SysPowerON": None, "SysPowerOn": True}
    spelled |= {"UefiFlashable": None, "UEFIFlashable": True}
    assert load(rack, payload(ROM, "2.90", spelled))["needs"]["power"] == ["on"]


def test_a_folder_gives_its_packages_and_names_those_that_the_ilo_cannot_flash(rack):
    descriptions = {
        "ilo.fwpkg": payload(ILO, "3.10"),
        "in-host.fwpkg": payload(ROM, "2.90", UpdatableBy=["RuntimeAgent"]),
        "queued.fwpkg": payload(CPLD, "0x31", {"DirectFlashOk": False, "UefiFlashable": True}),
    }
    rack.put({name: fwpkg(each, name.encode()) for name, each in descriptions.items()})
    loaded = rack.load_partly()
    assert len(loaded["added"]) == 1
    reasons = {file.rpartition("/")[2]: why.lower() for file, why in loaded["refused"].items()}
    assert set(reasons) == {"in-host.fwpkg", "queued.fwpkg"}
    assert "agent" in reasons["in-host.fwpkg"] and "uefi" in reasons["queued.fwpkg"]


@pytest.mark.parametrize("part", [ILO, ROM, CPLD])
def test_target_and_device_class_choose_the_item(rack, part):
    bmc = rack.machine(Ilo)
    load(rack, payload(part, "9.10"))
    assert list(column(rack.status(), bmc, "image")) == [part]


@pytest.mark.parametrize("side", ["package", "item"])
def test_the_target_decides_if_one_side_has_no_device_class(rack, side):
    bmc, description = rack.machine(Ilo), payload(ILO, "3.10")
    del (description if side == "package" else bmc.items[ILO]["Oem"]["Hpe"])["DeviceClass"]
    load(rack, description)
    assert list(column(rack.status(), bmc, "image")) == [ILO]


def test_a_package_for_another_board_fits_nothing(rack):
    bmc, description = rack.machine(Ilo), payload(ROM, "2.90")
    description["Devices"]["Device"][0]["Target"] = "00000000-0000-0000-0000-000000000205"
    load(rack, description)
    assert column(rack.status(), bmc, "image") == {}


@pytest.mark.parametrize(
    ("part", "version", "runs"),
    [(ILO, "3.10", "3.10 Dec 12 2024"), (ROM, "2.90_09-21-2023", NEW_ROM), (CPLD, "0x31", "0x31")],
)
def test_the_version_runs_although_the_ilo_says_more(rack, part, version, runs):
    old, new = rack.machine(Ilo), rack.machine(Ilo)
    new.set_version(part, runs)
    load(rack, payload(part, version))
    plan = rack.plan(no_way_back=True, older=part == CPLD)
    assert [column(plan, bmc) for bmc in (old, new)] == [{part: "ready"}, {part: "already"}]


@pytest.mark.parametrize(
    ("name", "image", "component", "restart"),
    [
        (ILO, {"ResetRequired": False}, "bmc", "bmc"),
        (ROM, {}, "bios", "host"),
        (CPLD, {"ServerPowerOff": True}, "cpld", "cold"),
        (CPLD, {"ResetRequired": False}, "cpld", "none"),
        ("Power Supply 800W", {"ResetRequired": False}, "psu", "none"),
    ],
)
def test_component_and_restart_follow_the_package(rack, name, image, component, restart):
    description = payload(ROM, "9.10", image)
    description["Devices"]["Device"][0]["DeviceName"] = name
    stored = load(rack, description)
    default = {"bmc": "bmc", "psu": "none"}.get(component, "host")
    assert (stored["component"], stored.get("restart", default)) == (component, restart)


def test_needs_and_the_wait_follow_the_package(rack):
    image = {"SysPowerON": True, "DelayAfterInstallSec": 45}
    stored = load(rack, payload(ILO, "3.10", image, MinimumActiveVersion="2.30"))
    assert (stored["needs"], stored["wait_s"]) == ({"power": ["on"], "from": "2.30"}, 45)
