"""What an admin types, against sushy-tools. `-n 0 -s` shows the transcripts."""

import contextlib
import datetime
import re
import shlex

import pytest

from lab.cluster import own_address, wait_for
from lab.follower import following
from lab.packages import described, write_zip
from lab.s3 import open_bucket
from lab.site import open_site
from lab.sushy import MODEL, PORT, open_sushy
from lab.vcenter import open_vcenter

OLD = {"BMC": "7.00.0", "BIOS": "1.13.2"}
NEW = {"BMC": "7.10.50", "BIOS": "1.15.2"}
WRITES = ["BMC 7.10.50", "BIOS 1.15.2"]


@pytest.fixture
def start(tmp_path_factory):
    """Opens a lab in a folder of its own, until the test ends."""
    with contextlib.ExitStack() as stack:
        yield lambda lab, *more: stack.enter_context(lab(tmp_path_factory.mktemp("l"), *more))


def package(versions):
    files = {}
    for target, version in versions.items():
        files |= described(f"r750-{target.lower()}-{version}", MODEL, target, version)
    return files


class Admin:
    """Looks after web-01, web-02 whose BMC is new already, and web-03 which is broken."""

    def __init__(self, start):
        self.site = start(open_site, 1, 0.4)
        self.cluster = self.site.cluster
        kinds = [("01", OLD), ("02", OLD | {"BMC": NEW["BMC"]}), ("03", OLD, "Critical")]
        self.web = [start(open_sushy, *kind) for kind in kinds]
        for at, bmc in enumerate(self.web, 1):
            fields = {"bmc": {"address": bmc.address}, "groups": ["web"]}
            self.cluster.output("device_set", fields, devices=f"web-0{at}")
        self.cluster.output("device_trust", devices="all")
        write_zip(self.site.depot / "old.zip", package(OLD))
        self.cluster.output("firmware_image_load", {"from": "old.zip"})

    def types(self, line, *expected):
        ended = self.cluster.cli(*shlex.split(line))
        print(f"$ tiebeam {line}\n{ended.stderr}{ended.stdout}", end="")
        assert all(words in ended.stdout for words in expected), ended.stdout
        return ended.stdout.strip()

    def plans(self, parameters, *expected):
        printed = self.types(f"exec firmware_update {parameters}", *expected)
        return re.search(r"firmware_update plan: ([\d.]+)", printed)[1]

    def loads_and_plans(self, folder, source):
        files = package(NEW) | package({"BIOS": OLD["BIOS"]}) | {"notes.json": b"{}"}
        write_zip(folder / "r750-2026-10.zip", files)
        loaded = ["r750-bios-1.15.2", "r750-bios-1.13.2"]
        self.types(f"exec firmware_image_load from: {source}r750-2026-10.zip", *loaded)
        self.types("exec firmware_status devices: group:web", "web-[01-03]", "newer", "same")
        return self.plans("devices: group:web", "ready 3", "already 1", "health is critical")


@pytest.mark.long
def test_five_commands_update_one_machine_at_a_time(start):
    admin = Admin(start)
    first, second, broken = admin.web
    plan = admin.loads_and_plans(admin.site.depot, "")
    first.pause.touch()
    job = admin.types(f'start firmware_update plan: {plan} batch: 10% --reason "CHG 812"')
    with following(admin.cluster, "follow", job, "--parts") as follow:
        follow.until("64 %")
        assert not second.writes
        first.pause.unlink()
        print(f"$ tiebeam follow {job} --parts\n{follow.until()}")
        assert follow.process.wait() == 0
    assert (first.writes, second.writes, broken.writes) == (WRITES, WRITES[1:], [])
    for service in ("UpdateService", "TaskService"):
        verdict = first.validate(service)
        print(f"DMTF's validator on {service}: {verdict}")
        assert verdict["pass"] > 25 and verdict["warn"] == verdict["fail"] == 0


@pytest.mark.long
def test_ten_things_that_admins_do_with_vcenter_and_s3(start):
    admin, vcenter, bucket = Admin(start), start(open_vcenter), start(open_bucket)
    cluster, (first, second, _) = admin.cluster, admin.web
    cluster.output("remote_volume_add", bucket.volume("depot"))
    vcenter.register(cluster)
    vcenter.host("esx01.example", uuid=first.uuid, vms=3)
    admin.types("exec vcenter_sync vcenter: vc1", "web-01")
    admin.types("exec firmware_snapshot_create name: october devices: all", "r750-bios-1.13.2")
    plan = admin.loads_and_plans(bucket.folder, "s3://depot/")

    first.pause.touch()
    job = admin.types(f'start firmware_update plan: {plan} batch: 10% --reason "CHG 812"')
    with following(cluster, "follow", job, "--parts") as follow:
        follow.until("to move: 3")
        vcenter.wait_for("esx01.example", "entering")
        vcenter.host("esx01.example", vms=0)
        print(f"$ tiebeam follow {job} --parts\n{follow.until('64 %')}")
    admin.types(f"cancel {job}")
    assert cluster.result(job).name == "CANCELLED"
    first.pause.unlink()
    wait_for("web-01 is back", lambda: not admin.site.held("web-01"), pause=0.5)
    assert (first.writes, second.writes) == (WRITES, [])

    plan = admin.plans("snapshot: october devices: web-01", "ready 2")
    night = datetime.datetime.now().astimezone() + datetime.timedelta(seconds=2)
    when = night.isoformat(timespec="seconds")
    cluster.result(admin.types(f"start firmware_update plan: {plan} --not-before {when}")).check()
    assert first.writes[2:] == ["BMC 7.00.0", "BIOS 1.13.2"]
    assert vcenter.host("esx01.example") == {"state": "in service", "calls": ["enter", "exit"] * 2}

    addresses = f"addresses: {start(open_sushy, '04', OLD).host},{own_address()} port: {PORT}"
    adding = "credentials: [bmc] add: true names: 'web-{serial}'"
    admin.types(f"exec device_discover {addresses} {adding}", "added: web-04")
    admin.types("history --device web-01", "firmware_flash", "device_return", "CHG 812")
