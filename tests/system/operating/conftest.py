"""Wrong clocks."""

from pathlib import Path

import pytest

from lab.cluster import lacking


@pytest.fixture(scope="session")
def days_ahead():
    """`days_ahead(30)` gives the variables that set a program's wall clock ahead."""
    library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
    preload = {"LD_PRELOAD": str(library or lacking("faketime"))}
    return lambda days: preload | {"FAKETIME": f"+{days}d", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
