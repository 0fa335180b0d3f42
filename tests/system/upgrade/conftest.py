import os
from pathlib import Path

import pytest

from lab.cluster import lacking


@pytest.fixture(scope="session")
def older():
    """The last release's `tiebeamd`."""
    return Path(os.environ.get("TIEBEAM_OLDER") or lacking("TIEBEAM_OLDER"))
