"""Both clients outside the checkout, from built packages and from a git URL."""

import os
import re
import shutil
import sys
from pathlib import Path

import pytest

from lab.cluster import QUICK_ELECTIONS, Cluster, need
from lab.examples import run_examples
from lab.folders import CHECKOUT, disk_folder
from lab.neighbour import prepared, printed_by

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]

CRATES = [f"tiebeam-{name}" for name in ("proto", "history", "inventory", "jinja", "os", "render")]
CRATES += ["tiebeam"]
MANIFEST = """\
[package]
name = "outside"
edition = "2024"
[profile.dev]
debug = false
package.sha2.opt-level = 3
package.ring.opt-level = 1
[dependencies]
serde = { version = "1", features = ["derive"] }
"""
# Each prints its own peak of memory, because the one of `wait4` begins at the parent's.
RUST_DOWNLOAD = """\
fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = tiebeam::blocking::Client::from_environment()?;
    client.download("site/large", &mut std::fs::File::create("copy")?, |_, _| {})?;
    Ok(print!("{}", std::fs::read_to_string("/proc/self/status")?))
}
"""
PYTHON_DOWNLOADS = {
    "sync": "tiebeam.Client().download('site/large', 'copy')",
    "async": "asyncio.run(tiebeam.AsyncClient().download('site/large', 'copy'))",
}
MISSPELT = """\
import tiebeam
name: str = tiebeam.Client().jobs.user_info(username="x").output["name"]
tiebeam.Client().jobs.user_delete(usernam="x")  # type: ignore[call-arg]
"""


@pytest.fixture(scope="module")
def repository():
    """A repository with the checkout's files, committed or not."""
    git = [need("git"), "-c", "user.name=test", "-c", "user.email=test@example.org"]
    with disk_folder() as folder:
        copy = folder / "repository"
        listed = printed_by(*git, "ls-files", "-coz", "--exclude-standard", cwd=CHECKOUT)
        for name in listed.split("\0"):
            if (CHECKOUT / name).is_file():
                (copy / name).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(CHECKOUT / name, copy / name)
        for arguments in ["init", "add .", "commit -m all"]:
            printed_by(*git, *arguments.split(), cwd=copy)
        yield copy


@pytest.fixture(scope="module")
def pythons(repository):
    """The interpreter of an environment for each source."""
    folder = repository.parent
    pip = [sys.executable, "-m", "pip", "--no-cache-dir"]
    offline = ["--no-index", "--find-links", prepared("client-venv") / "wheels"]
    printed_by(*pip, "wheel", "--no-deps", *offline, repository / "client/python", cwd=folder)
    (wheel,) = folder.glob("*.whl")
    sources = {"package": wheel, "git": f"git+{repository.as_uri()}#subdirectory=client/python"}
    found = {name: folder / f"venv-{name}/bin/python" for name in sources}
    for name, python in found.items():
        printed_by(sys.executable, "-m", "venv", "--without-pip", python.parents[1])
        printed_by(*pip, "--python", python, "install", *offline, sources[name], timeout=600)
    return found


@pytest.fixture(scope="module")
def cargo(repository):
    """Shares the user's downloaded crates, and leaves no clone in the user's home."""
    home = repository.parent / "cargo"
    home.mkdir()
    usual = Path(os.environ.get("CARGO_HOME", Path.home() / ".cargo"))
    for shared in [usual / "registry", *usual.glob("config*")]:
        (home / shared.name).symlink_to(shared)
    tools = Path(printed_by(need("rustc"), "--print", "sysroot", cwd=CHECKOUT).strip(), "bin")
    variables = os.environ | {"CARGO_HOME": home, "PATH": f"{tools}:{os.defpath}"}
    variables |= {"CARGO_TARGET_DIR": repository.parent / "target", "RUSTC_WRAPPER": ""}
    return lambda folder, line: printed_by(
        tools / "cargo", *line.split(), cwd=folder, env=variables, timeout=3000
    )


def unpacked_crates(repository, cargo):
    cargo(repository, f"package --offline --no-verify --exclude-lockfile -p {' -p '.join(CRATES)}")
    for archive in repository.parent.glob("target/package/*.crate"):
        printed_by("tar", "xf", archive, cwd=repository.parent)
    return {name: next(repository.parent.glob(f"{name}-[0-9]*/")) for name in CRATES}


@pytest.fixture(scope="module")
def projects(repository, cargo):
    """A built project for each source, with the examples and the README's program."""
    crates = unpacked_crates(repository, cargo)
    patches = "".join(f'{name}.path = "{path}"\n' for name, path in crates.items())
    sources = {
        "package": (crates["tiebeam"], f'tiebeam.version = "0.3"\n[patch.crates-io]\n{patches}'),
        "git": (repository / "client", f'tiebeam.git = "{repository.as_uri()}"\n'),
    }
    found = {name: repository.parent / f"project-{name}" for name in sources}
    for name, project in found.items():
        client, source = sources[name]
        programs = shutil.copytree(client / "examples", project / "src/bin")
        readme = re.search(r"```rust\n(.*?)```", (client / "README.md").read_text(), re.S)[1]
        (programs / "readme.rs").write_text(readme)
        (programs / "download.rs").write_text(RUST_DOWNLOAD)
        (project / "Cargo.toml").write_text(f"{MANIFEST}tiebeam.default-features = false\n{source}")
        shutil.copy(repository / "Cargo.lock", project)
        cargo(project, "build")
        for program in programs.iterdir():
            shutil.copy(repository.parent / "target/debug" / program.stem, project)
    return found


@pytest.mark.parametrize("source", ["package", "git"])
def test_python_runs_the_examples_and_has_its_types(make_cluster, repository, pythons, source):
    cluster = make_cluster(3, settings=QUICK_ELECTIONS)
    examples = repository / "client/python/examples"
    run_examples(cluster, lambda name: [pythons[source], examples / f"{name}.py"])
    mypy = [need("mypy"), "--strict", "--python-executable", pythons[source], "-c", MISSPELT]
    printed_by(*mypy, cwd=cluster.folder, env={}, timeout=600)


@pytest.mark.parametrize("source", ["package", "git"])
def test_pip_upgrades_the_last_release(repository, pythons, source, tmp_path):
    pip = [sys.executable, "-m", "pip", "--no-cache-dir", "--python", tmp_path / "bin/python"]
    pip += ["install", "--no-index", "--find-links", prepared("client-venv") / "wheels"]
    version = [tmp_path / "bin/python", "-c", "import tiebeam; print(tiebeam.__version__)"]
    printed_by(sys.executable, "-m", "venv", "--without-pip", tmp_path)
    printed_by(*pip, f"git+{CHECKOUT.as_uri()}@e5d9fc90#subdirectory=client/python", timeout=600)
    assert printed_by(*version) == "0.2.0\n"
    new = {
        "package": ["--find-links", repository.parent, "tiebeam~=0.3.0"],
        "git": [f"git+{repository.as_uri()}#subdirectory=client/python"],
    }
    printed_by(*pip, "--upgrade", *new[source], timeout=600)
    assert printed_by(*version) == printed_by(pythons[source], *version[1:]) != "0.2.0\n"


def test_rust_builds_the_library_without_the_command_line(projects, cargo):
    built = set(cargo(projects["git"], "tree --prefix none").split())
    assert "tiebeam" in built
    assert not built & {"clap", "comfy-table", "indicatif", "tiebeam-inventory"}
    assert not built & {"minijinja", "nix", "similar", "tiebeam-os", "tiebeam-render"}


@pytest.mark.parametrize("source", ["package", "git"])
def test_rust_runs_the_examples(make_cluster, projects, source):
    cluster = make_cluster(3, settings=QUICK_ELECTIONS)
    run_examples(cluster, lambda name: [projects[source] / name])
    printed = printed_by(projects[source] / "readme", env=cluster.cli_environment())
    assert printed.startswith("8080, by job ")


@pytest.fixture(scope="module")
def large_file():
    with disk_folder() as folder, Cluster(folder) as cluster:
        cluster.output("bucket_add", bucket_name="site", public=True)
        with (folder / "large").open("w+b") as file:
            file.truncate(1 << 30)
            cluster.client.upload(file, "site/large")
        yield cluster


def assert_small_download(cluster, *argv):
    status = printed_by(*argv, cwd=cluster.folder, env=cluster.cli_environment(), timeout=900)
    assert (cluster.folder / "copy").stat().st_size == 1 << 30
    (cluster.folder / "copy").unlink()
    peak = 1024 * int(re.search(r"VmHWM:\s*(\d+)", status)[1])
    print(f"peak memory: {peak / 1e6:.1f} MB")
    assert peak < 50e6


@pytest.mark.parametrize("kind", PYTHON_DOWNLOADS)
def test_python_downloads_a_gibibyte_in_little_memory(pythons, large_file, kind):
    script = f"import asyncio, tiebeam\n{PYTHON_DOWNLOADS[kind]}\n"
    script += "print(open('/proc/self/status').read())"
    assert_small_download(large_file, pythons["package"], "-c", script)


def test_rust_downloads_a_gibibyte_in_little_memory(projects, large_file):
    assert_small_download(large_file, projects["package"] / "download")
