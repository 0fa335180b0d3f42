"""pip and cargo in a clean home. A git URL installs what is committed."""

import json
import os
import sys
from pathlib import Path

import pytest

from lab.cluster import PORT, need, own_address
from lab.folders import CHECKOUT, disk_folder
from lab.neighbour import prepared, printed_by

FIRST_JOB = "import tiebeam; print(tiebeam.Client().jobs.node_list().output['11']['name'])"


def in_home(home, **more):
    """Options for a process. Variables that lead to the registries stay."""
    dropped = ("TIEBEAM", "XDG", "PYTHON", "CARGO_HOME", "CARGO_TARGET_DIR")
    kept = {key: value for key, value in os.environ.items() if not key.startswith(dropped)}
    # The checkout may belong to another user.
    (home / ".gitconfig").write_text(
        f"[safe]\ndirectory = {CHECKOUT}\ndirectory = {CHECKOUT}/.git\n"
    )
    return {"cwd": home, "env": kept | more | {"HOME": str(home)}}


@pytest.mark.long
@pytest.mark.parametrize(
    "source",
    [
        CHECKOUT / "client/python",
        f"git+{CHECKOUT.as_uri()}#subdirectory=client/python",
    ],
    ids=["folder", "git"],
)
def test_the_wheel_has_its_licence_and_runs_a_job(make_cluster, tmp_path, source):
    need("git")
    python = tmp_path / "venv/bin/python"
    printed_by(sys.executable, "-m", "venv", "--without-pip", tmp_path / "venv")
    pip = [sys.executable, "-m", "pip", "--python", python]
    offline = ["--no-index", "--find-links", prepared("client-venv") / "wheels"]
    printed_by(*pip, "install", "--no-compile", *offline, source, timeout=280, **in_home(tmp_path))
    (licence,) = tmp_path.glob("venv/lib/*/site-packages/tiebeam-*.dist-info/**/LICENSE")
    assert licence.read_text() == (CHECKOUT / "LICENSE").read_text()
    options = in_home(tmp_path, **make_cluster().cli_environment())
    assert printed_by(python, "-c", FIRST_JOB, **options) == "n11\n"


@pytest.mark.long
def test_every_crate_that_can_be_published_has_the_licence():
    def cargo(*arguments):
        return printed_by(need("cargo"), *arguments, "--offline", cwd=CHECKOUT)

    crates = json.loads(cargo("metadata", "--no-deps", "--format-version=1"))["packages"]
    names = [crate["name"] for crate in crates if crate["publish"] != []]
    assert {"tiebeam", "tiebeamd"} <= set(names)
    for name in names:
        assert "LICENSE" in cargo("package", "--list", "--allow-dirty", "-p", name).split(), name


@pytest.fixture(scope="module")
def cargo_home():
    """Both installations share the downloaded and the compiled dependencies."""
    with disk_folder() as folder:
        yield folder


@pytest.mark.long
@pytest.mark.timeout(7200)
@pytest.mark.parametrize(
    "sources",
    [
        [["--git", CHECKOUT.as_uri(), "tiebeamd", "tiebeam"]],
        [["--path", CHECKOUT / "daemon"], ["--path", CHECKOUT / "client"]],
    ],
    ids=["git", "path"],
)
def test_cargo_installs_programs_that_run_a_job(tmp_path, cargo_home, sources):
    # rustup would look for its toolchains in the new home.
    tools = Path(printed_by(need("rustc"), "--print", "sysroot", cwd=CHECKOUT).strip(), "bin")
    options = in_home(tmp_path, PATH=f"{tools}:{os.defpath}", CARGO_HOME=str(cargo_home))
    options["env"]["CARGO_INSTALL_ROOT"] = str(tmp_path / ".cargo")
    # Optimising would take most of an hour, and changes nothing of what is installed where.
    options["env"] |= {
        "CARGO_PROFILE_DEV_DEBUG": "0",
        "CARGO_PROFILE_DEV_DEBUG_ASSERTIONS": "false",
    }
    flags = ["--locked", "--debug", "--target-dir", cargo_home / "target"]
    for source in sources:
        printed_by(tools / "cargo", "install", *flags, *source, timeout=3500, **options)
    programs = tmp_path / ".cargo/bin"
    assert sorted(path.name for path in programs.iterdir()) == ["tiebeam", "tiebeamd"]
    dev = [programs / "tiebeamd", "dev", "--nodes", "1", "--listen", f"{own_address()}:{PORT}"]
    assert "name: n11" in printed_by(*dev, "--exec", "tiebeam exec node_list", **options)
