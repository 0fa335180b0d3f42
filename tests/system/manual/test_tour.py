"""The README's tour on a workstation whose disk is large and nearly full."""

import os
import shutil

import pytest

from lab.cluster import PATIENCE, PORT, lacking, need, own_address, program
from lab.folders import CHECKOUT, disk_folder
from lab.neighbour import printed_by


@pytest.fixture
def nearly_full_disk():
    """2 of 100 GiB are free. The image is sparse, and nothing is written to the rest."""
    if os.geteuid():
        lacking("root, who may mount a disk image")
    with disk_folder() as folder:
        disk = folder / "disk"
        disk.mkdir()
        lean = ["-m", "0", "-N", "20000", "-O", "^has_journal"]
        printed_by(need("mkfs.ext4"), *lean, folder / "image", "100G")
        printed_by("mount", "-o", "loop", folder / "image", disk)
        try:
            used = shutil.disk_usage(disk).free - (2 << 30)
            printed_by("fallocate", "--length", str(used), disk / "used")
            yield disk
        finally:
            printed_by("umount", "--lazy", disk)


def test_the_tour_needs_no_share_of_a_large_disk(nearly_full_disk):
    argv = [program("tiebeamd"), "dev", "--listen", f"127.0.2.221:{PORT}", "--exec", "etc/tour.sh"]
    variables = {"PATH": os.environ["PATH"], "TMPDIR": nearly_full_disk}
    printed = printed_by(*argv, cwd=CHECKOUT, env=variables, timeout=2 * PATIENCE)
    assert "That was the tour." in printed
    assert "was offline from" in printed.partition("$ tiebeam what-happened n1")[2]


def test_a_script_may_append_its_own_disk_section(tmp_path):
    argv = [program("tiebeamd"), "dev", "--nodes", "1", "--listen", f"{own_address()}:{PORT}"]
    argv += ["--data", tmp_path / "dev", "--exec", "tiebeam exec node_list"]
    printed_by(*argv)
    with (tmp_path / "dev/n11/tiebeamd.yaml").open("a") as settings:
        settings.write("disk: {free_bytes_min: 32MiB, free_percent_min: 0}\n")
    assert "name: n11" in printed_by(*argv)
