"""Which described image fits which item, and what an item is called."""

import json

import pytest
from bmc_simulator.dell import BIOS, DISK, DRIVERS, SLOT_PORTS
from bmc_simulator.tree import INVENTORY, collection, link

from lab.bmcs import CrayEx, Idrac, Ilo, Script, Xcc, image_bytes
from lab.rack import column


def bios(rack, model, version, content=None):
    fits = {"makers": ["Dell*"], "models": [f"PowerEdge {model}"], "ids": ["159"]}
    return rack.image(BIOS, version, content=content, component="bios", fits=fits)


def test_an_idrac_gets_no_bios_of_another_model_with_the_same_id(rack):
    r750, r650 = rack.machine(Idrac), rack.machine(Idrac, model="R650")
    own = bios(rack, "R750", "1.15.2")
    bios(rack, "R640", "2.22.2")
    plan = rack.plan(no_way_back=True)
    assert (column(plan, r750, "image"), column(plan, r650, "image")) == ({BIOS: own}, {})


@pytest.mark.parametrize("content", [None, b"one file"], ids=["two files", "one file"])
def test_one_version_for_disjoint_models_makes_two_images(rack, content):
    r750, r650 = rack.machine(Idrac), rack.machine(Idrac, model="R650")
    images = [bios(rack, model, "1.15.2", content) for model in ("R750", "R650")]
    status = rack.status()
    assert [column(status, bmc, "image")[BIOS] for bmc in (r750, r650)] == images


def test_on_other_bmcs_the_id_decides_alone(rack):
    bmc = rack.machine(Xcc)
    image = rack.image("UEFI", "24C-2.10", fits={"ids": ["UEFI-U8E1-6"], "models": ["Another"]})
    assert column(rack.status(), bmc, "image") == {"UEFI": image}


def test_an_item_with_the_id_0_is_fitted_by_maker_and_target(rack):
    bmc = rack.machine(Idrac, parts=[DISK, SLOT_PORTS[0]])
    fits = {"ids": ["111111"], "makers": ["Dell*"], "targets": ["Mellanox*"]}
    image = rack.image(SLOT_PORTS[0], "24.42.10.00", fits=fits)
    assert column(rack.status(), bmc, "image") == {SLOT_PORTS[0]: image}


def test_an_image_with_the_id_0_fits_nothing_by_it(rack):
    bmc = rack.machine(Idrac, parts=[DISK, SLOT_PORTS[0]])
    image = rack.image(DISK, "99.0", fits={"ids": ["0"], "models": ["Another"], "targets": ["*"]})
    assert column(rack.status(), bmc, "image") == {} and image in rack.images()


def test_an_item_without_an_fqdd_keeps_its_name_through_an_update(rack):
    bmc = rack.machine(Idrac, early=True, parts=[BIOS, DRIVERS])
    image = rack.image(DRIVERS, "23.03.05", fits={"ids": ["18981"]})
    assert sorted(column(rack.status(), bmc, "runs")) == ["BIOS", "Dell OS Driver Pack"]
    rack.flash(bmc, "Dell OS Driver Pack", image=image).start().ends("updated", writes=1)


def renaming(rack, versions):
    """An update to 9.0 of a BMC that restarts itself, and then lists these items instead."""
    bmc = rack.machine(targets={"OLD_BMC": "1.0"}, script=Script(restarts_itself=True))

    def rename(target, _):
        old = bmc.items.pop(target)
        del bmc.tree[f"{INVENTORY}/{target}"]
        for name, version in versions.items():
            path = f"{INVENTORY}/{name}"
            item = old | link(path) | {"Id": name, "Name": name, "Version": version}
            bmc.items[name] = bmc.tree[path] = item
        bmc.tree[INVENTORY] = collection([f"{INVENTORY}/{name}" for name in versions])

    bmc.set_version = rename
    return rack.flash(bmc, "OLD_BMC", image=rack.image("OLD_BMC", "9.0", "bmc", component="bmc"))


def test_an_item_that_its_update_renames_is_found_by_its_version(rack):
    flash = renaming(rack, {"FW_BMC": "9.0", "FW_Loader": "3.1"})
    assert flash.start().ends("updated", writes=1)["to"] == "9.0"
    assert not flash.bmc.count["bmc_resets"]


def test_two_new_items_with_the_images_version_prove_no_update(rack):
    flash = renaming(rack, {"FW_A": "9.0", "FW_B": "9.0"}).start()
    flash.goes_on(20)
    flash.bmc.items["FW_B"]["Version"] = "1.0"
    flash.ends("updated", writes=1)


def fas_warnings(rack, **fields):
    """Loads the image `fas`. A field that is None is left out."""
    usual = {"deviceType": "nodeBMC", "manufacturer": "cray", "models": ["WNC"]}
    usual |= {"targets": ["Recovery"], "tags": ["default"], "fileName": "nc.itb"}
    usual |= {"firmwareVersion": "nc.1.7.5", "semanticFirmwareVersion": "1.7.5"}
    description = {key: value for key, value in (usual | fields).items() if value is not None}
    image = image_bytes("Recovery", "nc.1.7.5")
    rack.put({"fas.json": json.dumps(description).encode(), "nc.itb": image})
    result = rack.cluster.exec("firmware_image_load", rack.call("fas.json")).check()
    assert result.output["added"] == ["fas"]
    return result.warnings


def load_fas(rack, **fields):
    fas_warnings(rack, **fields)
    return rack.images()["fas"]


@pytest.mark.parametrize(("model", "tag"), [(["WNC"], ["trial"]), ("WNC", "trial")])
def test_fas_may_say_model_and_tag(rack, model, tag):
    wnc, cnc = rack.machine(CrayEx), rack.machine(CrayEx, enclosure="CNC")
    assert not fas_warnings(rack, deviceType=None, models=None, tags=None, model=model, tag=tag)
    plan = rack.plan(tag="trial", no_way_back=True)
    assert [column(plan, bmc) for bmc in (wnc, cnc)] == [{"Recovery": "ready"}, {}]
    assert rack.images()["fas"]["tags"] == ["trial"]


def test_an_empty_list_of_fas_does_not_hide_the_other_spelling(rack):
    assert load_fas(rack, models=[], model="WNC")["fits"].get("models") == ["WNC"]


@pytest.mark.parametrize("file", ["fas.json", "corrected.json"])
def test_a_corrected_description_of_a_known_image_warns(rack, file):
    load_fas(rack, deviceType=None, models=None)
    description = json.loads((rack.folder / "fas.json").read_text()) | {"models": ["WNC"]}
    rack.put({file: json.dumps(description).encode()})
    result = rack.cluster.exec("firmware_image_load", rack.call(file)).check()
    assert result.output["known"] == ["fas"]
    assert any("fits" in line for line in result.warnings), result.warnings


def test_each_ignored_key_of_fas_is_named(rack):
    ignored = " ".join(line for line in fas_warnings(rack, boardRevision="B") if "ignored" in line)
    assert "boardRevision" in ignored and "deviceType" not in ignored and "fileName" not in ignored


@pytest.mark.parametrize("seconds", [30, 5])
def test_only_another_polling_speed_than_the_usual_one_is_named(rack, seconds):
    warnings = fas_warnings(rack, pollingSpeedSeconds=seconds)
    assert ["look_s" in line for line in warnings] == [True] * (seconds != 30)


def test_an_image_of_fas_fits_only_its_device_type(rack):
    node, chassis = (rack.machine(CrayEx, name) for name in ("x3000c0s1b0", "x3000c0b0"))
    labelled, own_word = (
        rack.machine(CrayEx, device={"labels": {"type": word}}) for word in ("nodeBMC", "gpu")
    )
    untyped = rack.machine(CrayEx)
    for kind, version in (("nodeBMC", "1.7.5"), ("chassisBMC", "1.8.0")):
        fields = {"deviceType": kind, "manufacturer": "cray", "models": ["WNC"]}
        fields |= {"targets": ["Recovery"], "fileName": f"{kind}.itb"}
        fields |= {"firmwareVersion": f"nc.{version}", "semanticFirmwareVersion": version}
        image = image_bytes("Recovery", f"nc.{version}")
        rack.put({f"{kind}.json": json.dumps(fields).encode(), f"{kind}.itb": image})
        rack.load(f"{kind}.json")
    plan = rack.plan(no_way_back=True)
    chosen = {bmc: column(plan, bmc, "image")["Recovery"].lower() for bmc in rack.bmcs}
    assert [chosen[bmc] for bmc in (node, labelled, chassis)] == ["nodebmc"] * 2 + ["chassisbmc"]
    # Without a type, the newest image fits.
    assert [chosen[bmc] for bmc in (untyped, own_word)] == ["chassisbmc"] * 2


@pytest.mark.parametrize(
    ("limits", "warns"),
    [({}, True), ({"models": [], "softwareIds": []}, True), ({"softwareIds": ["nc:*"]}, False)],
    ids=["neither", "empty lists", "ids"],
)
def test_fas_without_models_and_ids_warns(rack, limits, warns):
    warnings = fas_warnings(rack, **{"deviceType": None, "models": None} | limits)
    assert any("model" in line for line in warnings) == warns, warnings


def test_fas_may_say_filename_and_target(rack):
    image = load_fas(rack, fileName=None, filename="nc.itb", targets=None, target="BMC")
    assert (image["file"]["name"], image["fits"]["targets"]) == ("nc.itb", ["BMC"])


@pytest.mark.parametrize(
    "alias", [{"softwareIDs": ["nc:*:*:*"]}, {"softwareId": "nc:*:*:*"}, {"softwareID": "nc:*:*:*"}]
)
def test_fas_has_other_spellings_of_software_ids(rack, alias):
    assert load_fas(rack, **alias)["fits"].get("ids") == ["nc:*:*:*"]


def test_cray_and_the_model_of_the_enclosure_fit_a_cray_ex(rack):
    wnc, cnc = rack.machine(CrayEx), rack.machine(CrayEx, enclosure="CNC")
    load_fas(rack)
    status = rack.status()
    assert [column(status, bmc, "image") for bmc in (wnc, cnc)] == [{"Recovery": "fas"}, {}]
    assert column(rack.update(no_way_back=True), wnc) == {"Recovery": "updated"}


def test_a_cray_ex_is_still_of_hpe_and_a_proliant_is_no_cray(rack):
    blade, proliant = rack.machine(CrayEx), rack.machine(Ilo)
    own = rack.image("BMC", "nc.1.7.5", fits={"makers": ["HPE"], "targets": ["Node0.BIOS"]})
    rack.image("iLO 5", "3.10", fits={"makers": ["cray*"], "targets": ["iLO 5"]})
    status = rack.status()
    assert column(status, blade, "image") == {"Node0.BIOS": own}
    assert column(status, proliant, "image") == {}
