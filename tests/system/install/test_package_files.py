"""What `etc/debian/build` makes."""

import gzip
import hashlib
import os
import re
import subprocess

import pytest

from lab.cluster import need
from lab.neighbour import printed_by

each_package = pytest.mark.parametrize("name", ["tiebeam", "tiebeamd"])


@pytest.fixture(scope="module")
def unpacked(built, tmp_path_factory):
    folder = tmp_path_factory.mktemp("unpacked")
    for package in built.glob("*.deb"):
        printed_by("dpkg-deb", "--extract", package, folder)
    return folder


def digests(folder):
    files = (path for path in folder.rglob("*") if path.is_file())
    return {path.name: hashlib.sha256(path.read_bytes()).hexdigest() for path in files}


def test_there_are_two_packages(built):
    names = sorted(path.name.split("_")[0] for path in built.glob("*.deb"))
    assert names == ["tiebeam", "tiebeamd"]


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_lintian_finds_nothing(built, tmp_path):
    argv = [need("lintian"), "--allow-root", "--fail-on", "error,warning", *built.glob("*.deb")]
    # Lintian leaves a temporary file behind.
    assert printed_by(*argv, timeout=900, env=os.environ | {"TMPDIR": str(tmp_path)}) == ""


@pytest.mark.long
def test_man_has_no_warning_about_any_page(unpacked):
    pages = list(unpacked.glob("usr/share/man/man*/*"))
    assert {"tiebeam", "tiebeamd"} <= {page.name.split(".")[0] for page in pages}
    variables = os.environ | {"LC_ALL": "C.UTF-8", "MANWIDTH": "80"}
    for page in pages:
        argv = [need("man"), "--warnings", "--local-file", page]
        shown = subprocess.run(argv, env=variables, capture_output=True, text=True, check=True)
        assert shown.stderr == "", page.name
        assert "SYNOPSIS" in shown.stdout


@each_package
def test_a_package_has_completions_for_three_shells(built, unpacked, name):
    (package,) = built.glob(f"{name}_*.deb")
    listed = printed_by("dpkg-deb", "--contents", package).split()
    for path, mark in {
        f"bash-completion/completions/{name}": f"complete -F _{name} ",
        f"zsh/vendor-completions/_{name}": f"#compdef {name}",
        f"fish/vendor_completions.d/{name}.fish": f"complete -c {name} ",
    }.items():
        assert f"./usr/share/{path}" in listed
        assert mark in (unpacked / "usr/share" / path).read_text()


@each_package
def test_only_the_client_has_the_unit_that_renders_and_its_page(built, name):
    (package,) = built.glob(f"{name}_*.deb")
    listed = printed_by("dpkg-deb", "--contents", package)
    units = [f"lib/systemd/system/tiebeam-{it}.service" for it in ("render@", "agent")]
    for path in (*units, "man1/tiebeam-render.1.gz", "man1/tiebeam-agent.1.gz"):
        assert (path in listed) == (name == "tiebeam")


@each_package
def test_no_control_field_is_made_up(built, name):
    (package,) = built.glob(f"{name}_*.deb")
    control = printed_by("dpkg-deb", "--field", package)
    fields = dict(re.findall(r"^(\S+): (.*)", control, re.MULTILINE))
    known = "Package Source Version Maintainer Architecture Section Priority Installed-Size"
    assert set(fields) <= {*known.split(), "Depends", "Recommends", "Suggests", "Description"}
    assert fields["Maintainer"] == "Pat Packager <pat@tiebeam.test>"
    assert not re.search(r"://|example\.|@[A-Z]+@", control)


@each_package
def test_every_linked_crate_stands_above_a_licence_text(unpacked, name):
    text = gzip.decompress((unpacked / f"usr/share/doc/{name}/licences.gz").read_bytes()).decode()
    linked = {line.partition(": ")[0] for line in text.partition("\n\n")[0].splitlines()}
    headings = re.findall(r"^={79}\n(.+)\n\n(?!\s*={79}$)", text, re.MULTILINE)
    # jsonrpsee ships no licence file.
    one = {"tiebeam": "clap", "tiebeamd": "jsonrpsee"}[name]
    assert one in {crate.split()[0] for crate in linked}
    assert not linked - {crate for heading in headings for crate in heading.split(", ")}


@pytest.mark.long
def test_another_folder_time_zone_and_umask_give_the_same_bytes(build, built, tmp_path):
    assert digests(build(tmp_path / "other folder", umask=0o077, TZ="JST-9")) == digests(built)


@pytest.mark.long
def test_the_archive_has_the_programs_and_units_of_the_packages(built, unpacked, tmp_path):
    (archive,) = built.glob("*.tar.gz")
    # Unpacked over /, a folder /lib would replace this link, and no program would start any more.
    (tmp_path / "usr/lib").mkdir(parents=True)
    (tmp_path / "lib").symlink_to("usr/lib")
    tmp_path.chmod(0o755)
    printed_by("tar", "-C", tmp_path, "-xf", archive)
    assert (tmp_path / "lib").is_symlink()
    assert tmp_path.stat().st_mode & 0o777 == 0o755
    assert digests(tmp_path / "usr/bin") == digests(unpacked / "usr/bin")
    expected = {"tiebeamd.service", "tiebeam-render@.service", "tiebeam.conf"}
    assert expected <= set(digests(tmp_path / "usr/lib"))


def test_nothing_is_built_without_a_maintainer(build, tmp_path):
    with pytest.raises(AssertionError, match="TIEBEAM_MAINTAINER"):
        build(tmp_path, TIEBEAM_MAINTAINER="")
    assert not digests(tmp_path)
