import os
from pathlib import Path

import pytest

from lab.cluster import lacking


@pytest.fixture(scope="session")
def older():
    """The last release's `tiebeamd`."""
    return Path(os.environ.get("TIEBEAM_OLDER") or lacking("TIEBEAM_OLDER"))


@pytest.fixture(scope="session")
def level_20():
    """The `tiebeamd` of the last release below feature level 21."""
    return Path(os.environ.get("TIEBEAM_9CF14916") or lacking("TIEBEAM_9CF14916"))


@pytest.fixture(scope="session")
def dd872d7():
    """The `tiebeamd` of the last release below feature level 20."""
    return Path(os.environ.get("TIEBEAM_DD872D7") or lacking("TIEBEAM_DD872D7"))
