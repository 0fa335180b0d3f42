"""Dell's catalogs: their forms, which entries are loaded, and where the packages come from."""

import hashlib

import pytest
from bmc_simulator.dell import BIOS, DRIVERS, IDRAC, RAID
from bmc_simulator.dell_catalog import Package, catalog, export

from lab.bmcs import Idrac
from lab.packages import write_zip


@pytest.fixture
def r750(rack):
    return rack.machine(Idrac, parts=[BIOS, IDRAC, DRIVERS])


def added(rack, source="", **params):
    return sorted(rack.load(source, **params)["added"])


def names(*packages):
    return sorted(package.image for package in packages)


def refused_alone(loaded, good, bad):
    """Returns the reason."""
    assert loaded["added"] == [good.image]
    [(file, why)] = loaded["refused"].items()
    assert bad.file in file
    return why


@pytest.mark.parametrize(
    ("name", "source", "options"),
    [
        ("any.xml", "any.xml", {}),
        ("Catalog.xml.gz", "Catalog.xml.gz", {}),
        ("site_1.00_Catalog.xml", "", {}),
        ("Catalog.xml.gz", "", {}),
        ("Catalog.xml", "Catalog.xml", {"encoding": "utf-8"}),
        ("Catalog.xml", "Catalog.xml", {"encoding": "utf-8-sig"}),
        ("Catalog.xml", "Catalog.xml", {"xmlns": "openmanage/cm/dm"}),
    ],
    ids=["xml", "gz", "folder", "folder with gz", "UTF-8", "UTF-8 with a mark", "namespace"],
)
def test_a_catalog_is_read_in_each_form(rack, r750, name, source, options):
    package = Package(BIOS, "1.15.2")
    rack.put(export([package], name, **options))
    assert rack.load(source) == {"added": [package.image], "known": [], "refused": {}, "skipped": 0}
    image = rack.images()[package.image]
    assert image["version"] == "1.15.2"
    assert image["file"]["sha256"] == hashlib.sha256(package.content).hexdigest()


def test_a_zip_may_have_a_large_catalog_and_over_1000_files(rack, r750):
    own, others = Package(BIOS, "1.15.2"), [Package(BIOS, f"2.{n}", ["R640"]) for n in range(1001)]
    files = export([*others, own], "site_1.00_Catalog.xml")
    assert len(files["site_1.00_Catalog.xml"]) > 1 << 20
    rack.folder.mkdir()
    write_zip(rack.folder / "export.zip", files)
    loaded = rack.load("export.zip")
    assert (loaded["added"], loaded["skipped"]) == ([own.image], 1001)


def test_a_second_load_knows_the_images(rack, r750):
    package = Package(BIOS, "1.15.2")
    rack.put(export([package]))
    rack.load()
    assert rack.load() == {"added": [], "known": [package.image], "refused": {}, "skipped": 0}


@pytest.mark.parametrize("damage", ["cut off", "another root"])
def test_a_damaged_catalog_adds_nothing(rack, r750, damage):
    files = export([Package(BIOS, "1.15.2"), Package(IDRAC, "7.10.30.00")], encoding="utf-8")
    text = files["Catalog.xml"]
    text = text[:-200] if damage == "cut off" else text.replace(b"Manifest", b"Inventory")
    rack.put(files | {"Catalog.xml": text})
    assert "Catalog.xml" in rack.refusal("Catalog.xml")


def test_bundles_collectors_and_prerequisites_are_no_images(rack, r750):
    needed = Package(IDRAC, "7.10.30.00")
    own = Package(BIOS, "1.15.2", children=f"<Prerequisites>{needed.entry()}</Prerequisites>")
    more = '<InventoryComponent path="invcol.exe" osCode="WIN64"/><SoftwareBundle bundleID="B1">'
    more += f'<Contents><Package path="{own.file}"/></Contents></SoftwareBundle>'
    rack.put(export([own], more=more) | {needed.path: needed.content, "invcol.exe": b"MZ"})
    assert rack.load() == {"added": [own.image], "known": [], "refused": {}, "skipped": 0}
    image = rack.images()[own.image]
    assert (image["version"], image["component"]) == ("1.15.2", "bios")
    assert image["fits"]["ids"] == ["159"]


@pytest.mark.parametrize("step", [1, -1])
def test_lw64_comes_before_lwxp_and_llxp_is_never_taken(rack, r750, step):
    wide = Package(BIOS, "1.15.2")
    narrow = Package(BIOS, "1.15.2", package_type="LWXP", id=wide.id)
    lone = Package(IDRAC, "7.10.30.00", package_type="LWXP")
    linux = Package(BIOS, "1.16.0", package_type="LLXP")
    rack.put(export([narrow, wide, lone, linux][::step]))
    loaded = rack.load()
    assert (sorted(loaded["added"]), loaded["refused"]) == (names(wide, lone), {})
    assert rack.images()[wide.image]["file"]["name"] == wide.file


@pytest.mark.parametrize("params", [{}, {"all": True}], ids=["fitting", "all"])
def test_a_catalog_for_linux_says_that_an_idrac_needs_the_one_for_windows(rack, r750, params):
    rack.put(export([Package(BIOS, "1.15.2", package_type="LLXP")]))
    why = rack.refusal("Catalog.xml", **params)
    assert "Linux" in why and "Windows" in why and "`models`" not in why, why


def test_a_mixed_catalog_for_other_models_does_not_blame_linux(rack, r750):
    packages = [Package(BIOS, "2.22.2", ["R640"], package_type=kind) for kind in ("LLXP", "LW64")]
    rack.put(export(packages))
    why = rack.refusal("Catalog.xml")
    assert "`models`" in why and "Linux" not in why, why


def test_tools_are_loaded_on_request_and_drivers_never(rack, r750):
    bios, tool = Package(BIOS, "1.15.2"), Package(DRIVERS, "23.03.05", component_type="APAC")
    rack.put(export([bios, tool, Package(IDRAC, "9.0", component_type="DRVR")]))
    assert added(rack) == names(bios)
    assert added(rack, tools=True, all=True) == names(tool)


def test_models_and_all_load_more_than_the_registered_machines_need(rack, r750):
    own, absent_part = Package(BIOS, "1.15.2"), Package(RAID, "52.26.0-5179")
    r650, r640 = Package(BIOS, "1.15.2", ["R650"]), Package(BIOS, "2.22.2", ["R640"])
    rack.put(export([own, absent_part, r650, r640]))
    loaded = rack.load()
    assert (loaded["added"], loaded["skipped"]) == ([own.image], 3)
    assert added(rack, models=["*R64*"]) == names(r640)
    loaded = rack.load(all=True)
    assert (sorted(loaded["added"]), loaded["skipped"]) == (names(absent_part, r650), 0)


def test_a_dry_run_shows_files_and_bytes_and_stores_nothing(rack, r750):
    own = Package(BIOS, "1.15.2")
    rack.put(export([own, Package(BIOS, "2.22.2", ["R640"])]))
    output = rack.client.exec("firmware_image_load", rack.call(), dry_run=True, timeout=60).output
    [file] = output["files"]
    assert (file["image"], file["bytes"]) == (own.image, len(own.content))
    assert file["file"].endswith(own.file)
    assert (output["bytes"], output["skipped"]) == (len(own.content), 1)
    copy = rack.cluster.nodes[0].data / "images" / hashlib.sha256(own.content).hexdigest()
    assert not rack.images() and not copy.exists()


def test_a_path_may_have_backslashes_or_lie_flat_beside_the_catalog(rack, r750):
    windows, flat = Package(BIOS, "1.15.2"), Package(IDRAC, "7.10.30.00")
    windows.attributes["path"] = windows.path.replace("/", "\\")
    files = {windows.path: windows.content, flat.file: flat.content}
    rack.put(files | {"Catalog.xml": catalog([windows, flat])})
    assert added(rack) == names(windows, flat)


@pytest.mark.parametrize("slash", ["/", "\\"])
def test_a_path_does_not_lead_out_of_the_catalogs_folder(rack, r750, slash):
    good, stray = Package(BIOS, "1.15.2"), Package(IDRAC, "7.10.30.00")
    stray.attributes["path"] = f"..{slash}{stray.file}"
    rack.put({"export/Catalog.xml": catalog([good, stray]), f"export/{good.path}": good.content})
    rack.put({stray.file: stray.content})
    refused_alone(rack.load_partly("export/"), good, stray)


def test_a_missing_package_is_downloaded_only_on_request(rack, r750, https):
    here, there = Package(BIOS, "1.15.2"), Package(IDRAC, "7.10.30.00")
    text = catalog([here, there], baseLocation=https.address, baseLocationAccessProtocols="HTTPS")
    rack.put({"Catalog.xml": text, here.path: here.content})
    https.files[there.path] = there.content
    refused_alone(rack.load_partly(), here, there)
    assert not https.reads
    assert added(rack, download=True) == names(there)
    assert https.reads == [there.path]


@pytest.mark.parametrize("checksum", ["hashMD5", "hash", "Cryptography"])
def test_a_wrong_checksum_refuses_that_file_alone(rack, r750, checksum):
    good, bad = Package(BIOS, "1.15.2", checksum=checksum), Package(IDRAC, "9.0", checksum=checksum)
    rack.put(export([bad, good]) | {bad.path: bad.content[:-1] + bytes([bad.content[-1] ^ 1])})
    refused_alone(rack.load_partly(), good, bad)


def test_a_wrong_size_refuses_that_file_alone_and_a_checksum_may_be_in_capitals(rack, r750):
    good, bad = Package(BIOS, "1.15.2"), Package(IDRAC, "9.0", attributes={"size": 1999})
    good.attributes["hashMD5"] = hashlib.md5(good.content).hexdigest().upper()
    rack.put(export([bad, good]))
    refused_alone(rack.load_partly(), good, bad)


def test_a_right_md5_does_not_save_a_wrong_sha256(rack, r750):
    wrong = {"hash": "0" * 64, "hashAlgorithm": "SHA256"}
    good, bad = Package(BIOS, "1.15.2"), Package(IDRAC, "9.0", attributes=wrong)
    rack.put(export([bad, good]))
    refused_alone(rack.load_partly(), good, bad)


@pytest.mark.parametrize("is_renamed", [False, True], ids=["name", "MD5"])
@pytest.mark.parametrize("place", ["loaded before", "beside", "above"])
def test_a_bare_exe_is_looked_up_in_a_catalog(rack, r750, place, is_renamed):
    first, bare = Package(IDRAC, "7.10.30.00"), Package(BIOS, "1.15.2")
    folder = {"loaded before": "mail", "beside": "dell", "above": "dell/new/bios"}[place]
    rack.put({"dell/Catalog.xml": catalog([first, bare]), f"dell/{first.path}": first.content})
    if place == "loaded before":
        assert rack.load_partly("dell/Catalog.xml")["added"] == names(first)
    path = f"{folder}/{'download (1).exe' if is_renamed else bare.file}"
    rack.put({path: bare.content})
    assert added(rack, path) == names(bare)
    assert rack.images()[bare.image]["version"] == "1.15.2"


def test_a_bare_exe_that_no_catalog_vouches_for_is_refused(rack, r750):
    package = Package(BIOS, "1.15.2")
    rack.put({"Catalog.xml": catalog([package]), package.file: b"MZ" * 1000, "other.EXE": b"MZ"})
    assert "fields" in rack.refusal("other.EXE")
    assert package.file in rack.refusal(package.file)
