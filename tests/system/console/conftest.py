"""Three nodes and a browser for each file, and a fresh profile for each test."""

import contextlib
import os

import pytest

from lab.browser import COMMANDS, Profile, launcher
from lab.cluster import Cluster
from lab.databases import shared_folder
from lab.neighbour import prepared
from lab.nginx import allow_templates
from lab.site import open_site


@pytest.fixture(scope="session")
def node_modules():
    return prepared("npm") / "node_modules"


@pytest.fixture(scope="module")
def sources():
    """With this variable, a change of the console is tested without a build."""
    return {key: value for key, value in os.environ.items() if key == "TIEBEAM_CONSOLE_DIR"}


@pytest.fixture(scope="module")
def site(tmp_path_factory, sources):
    settings = COMMANDS | {"exec.output_bytes_max": 64 << 20}
    with open_site(tmp_path_factory.mktemp("s"), 3, 0.5, settings, sources) as site:
        yield site


@pytest.fixture(scope="module")
def cluster(site):
    return site.cluster


@pytest.fixture(scope="module")
def template_cluster(sources):
    """`template_cluster(size)` starts nodes that write templates and run commands."""
    with contextlib.ExitStack() as stack:

        def make(size):
            cluster = Cluster(stack.enter_context(shared_folder()), size, environment=sources)
            for node in cluster.nodes:
                allow_templates(node)
            return stack.enter_context(cluster)

        yield make


@pytest.fixture
def follower(cluster):
    master = cluster.master()
    return next(node for node in cluster.nodes if node is not master and node.running)


@pytest.fixture(scope="module")
def launch():
    with launcher() as launch:
        yield launch


@pytest.fixture(scope="module")
def browser(launch):
    with contextlib.closing(launch()) as browser:
        yield browser


@pytest.fixture
def profile(browser):
    with contextlib.closing(Profile(browser)) as profile:
        yield profile
