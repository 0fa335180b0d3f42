"""Images from a member's folder: what is taken, known and refused."""

import hashlib
import json
import zipfile
from pathlib import Path

import pytest
import tiebeam

from lab.cluster import wait_for
from lab.packages import described, write_files, write_rpm, write_zip

FIELDS = {"version": "1.0", "fits": {"ids": ["7"]}}


@pytest.fixture
def name(fleet):
    return fleet.model


def load(site, source, **more):
    return site.cluster.output("firmware_image_load", {"from": source} | more)


def refusal(site, source, **more):
    try:
        result = site.cluster.exec("firmware_image_load", {"from": source} | more)
    except tiebeam.InvalidParameter as error:
        return error.message
    assert (result.name, result.revision) == ("FAILED", None), result
    return result.description


def stored(site, name):
    return site.cluster.client.config_get(f"firmware/images/{name}")


def copy_of(site, content):
    return site.cluster.nodes[0].data / "images" / hashlib.sha256(content).hexdigest()


def assert_kept(site, name, content):
    file, copy = stored(site, name)["file"], copy_of(site, content)
    assert (file["sha256"], file["bytes"]) == (copy.name, len(content))
    assert copy.read_bytes() == content


def test_a_bare_file_takes_its_fields_from_the_command_line(site):
    write_files(site.depot, {"BIOS 1.15.2 (ü).EXE": b"MZ bios"})
    assert "fields" in refusal(site, "BIOS 1.15.2 (ü).EXE")
    fields = "{component: bios, version: 1.15.2, fits: {ids: [159]}, needs: {power: [on]}}"
    call = ["from:", "BIOS 1.15.2 (ü).EXE", "image:", "bare", "fields:", fields, "tag:", "trial"]
    site.cluster.cli("exec", "firmware_image_load", *call)
    assert_kept(site, "bare", b"MZ bios")
    wanted = {"fits": {"ids": ["159"]}, "needs": {"power": ["on"]}, "tags": ["trial"]}
    assert wanted.items() <= stored(site, "bare").items()


@pytest.mark.parametrize(
    ("write", "how"),
    [(write_zip, method) for method in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED)]
    + [(write_rpm, payload) for payload in ("w6.gzdio", "w2.xzdio", "w2T2.xzdio", "w3.zstdio")],
)
def test_a_package_gives_its_images_and_nothing_else(site, name, write, how):
    files = described(f"{name}a", size=300_001) | described(f"{name}b")
    write(site.depot / name, files | {"notes.json": b"{}", "README": b"Read me."}, how)
    loaded = load(site, name)
    assert loaded["added"] == [f"{name}a", f"{name}b"]
    for image in loaded["added"]:
        assert_kept(site, image, files[f"{image}.bin"])
    assert not copy_of(site, b"Read me.").exists()


def test_a_folder_gives_what_lies_directly_in_it(site):
    folder = site.depot / "all"
    write_files(folder, described("beside") | {"torn.zip": b"PK\3\4", "notes.txt": b"-"})
    write_files(folder / "deeper", described("deeper"))
    write_zip(folder / "A.ZIP", described("zipped"))
    write_zip(folder / "manuals.zip", {"manual.pdf": b"-"})
    write_files(folder, {"notes.json": b"{}", "typo.json": b'{"file": "beside.bin"}'})
    result = site.cluster.exec("firmware_image_load", {"from": "all/"})
    assert result.name == "FAILED" and "2 refused, and 2 kept" in result.description
    assert (result.output["added"], result.output["skipped"]) == (["beside", "zipped"], 2)
    assert list(result.output["refused"]) == ["torn.zip", "typo.json"]
    for name in result.output["refused"]:
        (folder / name).unlink()
    assert sorted(load(site, "all/")["known"]) == ["beside", "zipped"]


def test_a_description_may_be_a_list(site):
    files = described("one") | described("two")
    both = [json.loads(files.pop(f"{name}.json")) | {"name": name} for name in ("one", "two")]
    write_files(site.depot, files | {"both.json": json.dumps(both).encode()})
    assert load(site, "both.json")["added"] == ["one", "two"]
    assert_kept(site, "two", files["two.bin"])


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_description_may_come_from_windows(site, name, encoding):
    files = described(name, model=f"{name} Größe")
    text = json.dumps(json.loads(files[f"{name}.json"]), indent="\t", ensure_ascii=False)
    write_files(site.depot, files | {f"{name}.json": text.replace("\n", "\r\n").encode(encoding)})
    load(site, f"{name}.json")
    assert stored(site, name)["fits"]["models"] == [f"{name} Größe"]


def test_a_description_for_the_firmware_action_service_is_read(site):
    fits = {"models": ["H262"], "targets": ["BIOS"]}
    foreign = fits | {
        "deviceType": "nodeBMC",
        "manufacturer": "giga",
        "softwareIds": ["bios:*"],
        "fileName": "image.RBU",
        "firmwareVersion": "C27",
        "semanticFirmwareVersion": "21.3.0-4",
        "allowableDeviceStates": ["OFF"],
        "needManualReboot": True,
        "forceResetType": "ForceRestart",
        "waitTimeBeforeManualRebootSeconds": 30,
        "waitTimeAfterRebootSeconds": 60,
    }
    write_files(site.depot, {"fas.json": json.dumps(foreign).encode(), "image.RBU": b"rbu"})
    load(site, "fas.json")
    wanted = {"version": "C27", "order": "21.3.0-4", "needs": {"power": ["off"]}}
    wanted |= {"restart": "host", "wait_s": 30, "settle_s": 60}
    wanted["fits"] = fits | {"makers": ["giga*"], "ids": ["bios:*"], "types": ["nodeBMC"]}
    assert wanted.items() <= stored(site, "fas").items()


@pytest.mark.parametrize(
    ("target", "manual", "warns"),
    [
        ("BIOS", False, True),
        ("System ROM", False, True),
        ("BIOS", True, False),
        ("BMC", False, False),
    ],
)
def test_a_load_warns_of_a_restart_that_the_description_denies(site, name, target, manual, warns):
    foreign = {"deviceType": "nodeBMC", "manufacturer": "hpe", "models": [name]}
    foreign |= {"targets": [target], "fileName": f"{name}.bin", "needManualReboot": manual}
    foreign |= {"firmwareVersion": "2.0", "semanticFirmwareVersion": "2.0.0"}
    write_files(site.depot, described(name) | {f"{name}.json": json.dumps(foreign).encode()})
    result = site.cluster.exec("firmware_image_load", {"from": f"{name}.json"}).check()
    assert ("needManualReboot" in " ".join(result.warnings)) == warns, result


def test_an_image_is_known_by_its_bytes_or_by_its_release(site):
    first = described("first")
    copy = described("copy") | {"copy.bin": first["first.bin"]}
    write_files(site.depot, first | copy | described("rebuilt", model="first"))
    load(site, "first.json")
    for again in ("first.json", "copy.json", "rebuilt.json"):
        assert load(site, again) == {"added": [], "known": ["first"], "refused": {}}
    assert load(site, "rebuilt.json", tag="trial")["added"] == ["rebuilt"]


def test_another_image_does_not_take_a_name_over(site, name):
    write_zip(site.depot / "old.zip", described(name))
    load(site, "old.zip")
    for model, wanted in [(name, f"{name}-3.0"), (f"{name}x", f"{name}-3.0-")]:
        write_zip(
            site.depot / "new.zip", described(name, model, version="3.0", size=len(model) * 99)
        )
        [added] = load(site, "new.zip")["added"]
        assert added.startswith(wanted) and load(site, "new.zip")["known"] == [added]
    named = described(name, version="4.0")
    named[f"{name}.json"] = json.dumps(json.loads(named[f"{name}.json"]) | {"name": name}).encode()
    write_zip(site.depot / "new.zip", named)
    assert f"another image has the name {name}" in refusal(site, "new.zip")
    assert stored(site, name)["version"] == "2.0"


def test_two_loads_of_one_package_at_once_make_one_image(site, cluster, name):
    files = described(name, size=2_000_000)
    write_zip(site.depot / name, files)
    jobs = [cluster.start("firmware_image_load", {"from": name}) for _ in range(2)]
    loads = [cluster.result(job).check().output for job in jobs]
    assert sorted((one["added"], one["known"]) for one in loads) == [([], [name]), ([name], [])]
    assert_kept(site, name, files[f"{name}.bin"])


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({"version": 1.10}, "quotes"),
        ({"component": "toaster"}, "toaster"),
        ({"fits": {"targets": ["BIOS"]}}, "fits"),
        ({"restrat": "cold"}, "restrat"),
        ({"order": "C27"}, "order"),
        ({"file": "gone.bin"}, "gone.bin"),
        ({"file": "empty.bin"}, "empty"),
        ({"file": "../password"}, "leads out"),
    ],
)
def test_a_wrong_description_is_refused_with_its_fault(site, name, fields, words):
    write_files(site.depot, described(name, **fields) | {"empty.bin": b""})
    assert words in refusal(site, f"{name}.json")


@pytest.mark.parametrize("write", [write_zip, write_rpm])
def test_a_package_that_is_cut_off_or_damaged_adds_nothing(site, name, write):
    package = site.depot / name
    noise = hashlib.shake_128().digest(100_000)
    write(package, described(name) | {f"{name}.bin": noise})
    whole = package.read_bytes()
    for content in (whole[:100], whole[:50_000], whole[:50_000] + b"flaw" + whole[50_004:]):
        package.write_bytes(content)
        assert "cannot be unpacked" in refusal(site, name)


@pytest.mark.parametrize("write", [write_zip, write_rpm])
def test_a_link_in_a_package_is_not_followed(site, name, write):
    write(site.depot / name, described(name) | {f"{name}.bin": site.cluster.password_file})
    assert "link" in refusal(site, name)


def test_no_name_in_a_package_leads_out_of_it(site, name):
    strays = ["../stray", str(site.cluster.folder / "stray")]
    write_zip(site.depot / name, described(name) | dict.fromkeys(strays, b"-"))
    assert load(site, name)["added"] == [name]
    assert not list(site.cluster.folder.rglob("stray"))


def test_nothing_is_loaded_from_outside_the_folder(site):
    outside = Path(f"{site.depot}-private")
    write_files(outside, {"file": b"private"})
    write_files(site.depot, {"door": outside, "alias": outside / "file"})
    for source in (f"../{outside.name}/file", f"{outside}/file", "door/file", "alias"):
        assert "images.folder" in refusal(site, source, image="private", fields=FIELDS)
    assert "images.folder" in refusal(site, "door/")
    assert not copy_of(site, b"private").exists()


def test_an_image_that_a_live_job_needs_cannot_be_deleted(fleet, cluster):
    writing = fleet.machine().gate("write")
    fleet.machine(["Fan"])
    written, awaited = fleet.image("PSU", "2.0"), fleet.image("Fan", "2.0")
    unused = fleet.image("PSU", "0.5")
    job = fleet.begin()
    writing.wait()
    for image in (written, awaited):
        assert cluster.exec("firmware_image_delete", image=image, force=True).name == "DECLINED"
        change = cluster.exec("firmware_image_set", image=image, fields={"version": "9"})
        assert change.name == "DECLINED"
    cluster.output("firmware_image_delete", image=unused)
    writing.open()
    cluster.result(job).check()
    cluster.output("firmware_image_delete", image=written)
    assert written not in fleet.client.config_get("firmware/images")


def test_a_file_that_is_lost_comes_back_by_loading_it_again(site, name):
    files = described(name)
    write_zip(site.depot / name, files)
    load(site, name)
    copy = copy_of(site, files[f"{name}.bin"])
    copy.unlink()
    assert load(site, name)["known"] == [name]
    wait_for("the file is back", copy.exists)


def test_a_rollback_keeps_the_images(fleet, site, cluster):
    revision = cluster.exec("config_set", path="app/colour", value="blue").revision
    image = fleet.image("PSU", "2.0")
    assert "firmware" in str(cluster.exec("config_rollback", revision=revision).check().warnings)
    assert stored(site, image)["version"] == "2.0"
