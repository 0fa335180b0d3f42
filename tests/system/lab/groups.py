"""Assigns each system test to one group of `tests/run`, and each long file to one share."""

import zlib

# The shares from 1 to this number divide the group `long-system`.
SHARES = 8
# These build and install the programs themselves.
INSTALLING_FILES = ["clients/test_installed.py", "install/test_from_source.py"]
# The long tests of these files download more than `tests/prepare` does by default.
DOWNLOADING_FILES = [
    "as_code/test_image.py",
    "consul/test_stores.py",
    "consul/test_tools.py",
    "databases/test_import_from_patroni.py",
    "install/test_role.py",
    "manual/test_book.py",
]


def file_of(item):
    return item.nodeid.partition("::")[0]


def share_of(item):
    """Whole files, because their tests share a cluster. A new file needs no entry anywhere."""
    return zlib.crc32(file_of(item).encode()) % SHARES + 1


def group_of(item):
    """`None` for a benchmark, which no group runs."""
    markers = {marker.name for marker in item.iter_markers()}
    for applies, group in [
        ("bench" in markers, None),
        ("older_release" in markers, "older-upgrades"),
        ("released" in markers, "upgrade"),
        ("long" not in markers, "system"),
        ("timed" in markers, "timed-system"),
        (file_of(item) in INSTALLING_FILES, "cargo-install"),
        (file_of(item) in DOWNLOADING_FILES or "older_postgres" in item.fixturenames, "downloads"),
        (file_of(item) == "databases/test_loss_checker.py", "loss-checker"),
    ]:
        if applies:
            return group
    return "long-system"
