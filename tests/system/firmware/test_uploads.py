"""BMCs that fetch nothing get the file with the request. No fence stops a second write."""

import pytest
from bmc_simulator.bmc import PUSH_KEYS
from bmc_simulator.tree import INVENTORY, MANAGER, UPDATES, collection, link, members

from lab.flash import LARGE, Flash
from lab.fleet import Fleet, counts
from lab.site import open_site


def uploading(site, *arguments, key=PUSH_KEYS[0], **options):
    flash = Flash(site, *arguments, **options)
    flash.bmc.take_only_uploads(key)
    return flash


@pytest.mark.parametrize("key", PUSH_KEYS)
def test_a_large_file_arrives_whole(site, key):
    flash = uploading(site, "BIOS", {"size": LARGE}, key=key)
    flash.start().ends("updated", writes=1)
    [post] = flash.bmc.posts
    assert post["UpdateFile"] == (site.depot / f"{flash.image}.bin").read_bytes()
    if key == "MultipartHttpPushUri":
        assert (post["Targets"], post["filename"]) == ([f"{INVENTORY}/BIOS"], f"{flash.image}.bin")


def test_a_bmc_that_fetches_gets_no_upload_unless_it_needs_https(site):
    for protocol, key in [("HTTP", "ImageURI"), ("HTTPS", "UpdateFile")]:
        flash = Flash(site)
        service = flash.bmc.tree[UPDATES]
        action = service["Actions"]["#UpdateService.SimpleUpdate"]
        action["TransferProtocol@Redfish.AllowableValues"] = [protocol]
        service["HttpPushUri"] = f"{UPDATES}/upload"
        flash.start().ends("updated", writes=1)
        assert key in flash.bmc.posts[0]


@pytest.mark.long
@pytest.mark.parametrize(
    ("refusal", "word", "posts"),
    [(409, "updated", 2), (400, "failed", 1), (503, "failed", 1), (None, "failed", 1)],
)
def test_only_a_clear_not_now_gets_a_second_upload(site, refusal, word, posts):
    flash = uploading(site, device={"look_s": 0.05})
    flash.bmc.refusals = [refusal]
    flash.start().ends(word, writes=posts - 1)
    assert len(flash.bmc.posts) == posts
    assert ("503" in str(site.cluster.result(flash.job).warnings)) == (refusal == 503)


def test_a_failed_task_gets_no_second_upload(site):
    flash = uploading(site, fails="The signature is wrong.")
    flash.start().ends("failed", writes=1, saying="signature")
    assert len(flash.bmc.posts) == 1


def test_a_file_that_is_too_large_for_the_bmc_is_not_sent(site):
    flash = uploading(site)
    flash.bmc.tree[UPDATES]["MaxImageSizeBytes"] = 1000
    flash.start().ends("failed", writes=0, saying="1000 bytes at most")
    assert not flash.bmc.posts


def test_the_target_of_openbmc_is_its_manager_and_the_image_that_runs(site):
    about = {"Description": "BMC image", "RelatedItem": [link(MANAGER)], "Name": ""}
    items = {"5d0869c4": about | {"Version": "1.0"}}
    bmc = site.machine(model="open", targets=items)
    bmc.take_only_uploads()
    spare = f"{INVENTORY}/00c0ffee"
    bmc.tree[spare] = about | {"Id": "00c0ffee", "Version": "0.9"}
    bmc.tree[INVENTORY] = collection([spare, *members(bmc.tree, INVENTORY)])
    bmc.tree[MANAGER]["Links"] = {"ActiveSoftwareImage": link(f"{INVENTORY}/5d0869c4")}
    fits = {"models": ["open"], "targets": ["BMC image"]}
    site.image("5d0869c4", "2.0", component="bmc", fits=fits)
    selection = {"devices": bmc.name, "unseen": True, "no_way_back": True}
    [row] = site.cluster.output("firmware_update", selection)["rows"]
    assert (row["target"], row["from"], row["result"]) == ("BMC image", "1.0", "updated")
    assert bmc.posts[0]["Targets"] == [MANAGER]


@pytest.mark.long
def test_uploads_need_no_listener_and_outlast_the_master(tmp_path):
    with open_site(tmp_path, 3, look_s=0.25) as site:
        cluster, fleet = site.cluster, Fleet(site)
        for node in cluster.nodes:
            del node.settings["images.listen"]
            node.restart()
        bmcs = fleet.machines(3, ["BIOS"])
        points = zip(bmcs, ("send", "answer", "write"), strict=True)
        gates = [bmc.take_only_uploads() or bmc.gate(point) for bmc, point in points]
        job = fleet.begin(batch=3)
        for gate in gates:
            gate.wait()
        master = cluster.master()
        master.kill9()
        cluster.master()
        master.start()
        for gate in gates:
            gate.open()
        assert counts(cluster.result(job).check().output) == {"updated": 3}
        assert [(len(bmc.posts), len(bmc.writes)) for bmc in bmcs] == [(1, 1)] * 3
