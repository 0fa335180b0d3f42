"""Changes that a person looks at before they are made."""

import pytest

from lab.cluster import program
from lab.shell import Shell

WEB = {"host": "a", "port": 80}
EDIT = "config edit app/web"
NEW_PORT = 'sed -i s/80/81/ "$1"'


@pytest.fixture(scope="module")
def cluster(make_module_cluster):
    return make_module_cluster()


@pytest.fixture(params=["terminal", "pipe"])
def shell(cluster, request):
    cluster.client.config_set("app", {"web": WEB})
    return Shell(cluster.cli_environment(), request.param == "terminal")


@pytest.fixture
def editor(shell, tmp_path):
    """`editor(line, …)` makes a script the shell's editor. Texts lie in `tmp_path`."""

    def write(*lines):
        (tmp_path / "editor").write_text("\n".join(["set -e", *lines, ""]))
        shell.variables |= {"EDITOR": f"/bin/sh {tmp_path}/editor", "TMPDIR": str(tmp_path)}

    return write


def kept_text(folder, printed):
    (file,) = folder.glob("*.yaml")
    assert f"your text is kept in {file}\n" in printed
    return file.read_text()


def test_an_undo_asks_and_keeps_what_came_later(cluster, shell):
    undo = f"config undo {cluster.client.config_set('app/web/port', 81).job_id}"
    cluster.client.config_set("app/web/host", "b")
    assert "~ app/web/port: 81 → 80\nUndo it? [y/N] " in shell(undo, status=1, typed="\n")
    assert "--yes" in shell(undo, status=2)
    assert cluster.client.config_get("app/web/port") == 81
    shell(undo, typed="y\n")
    assert cluster.client.config_get("app/web") == {"host": "b", "port": 80}


def test_a_change_that_was_built_on_is_not_undone(cluster, shell):
    revision = cluster.client.config_set("app/web/port", 81).revision
    cluster.client.config_set("app/web/port", 82)
    assert "app/web/port was changed again" in shell(f"config undo {revision} --yes", status=1)
    assert cluster.client.config_get("app/web/port") == 82


def test_a_diff_without_revisions_is_the_last_change(cluster, shell):
    cluster.client.config_set("app/web/host", "b")
    cluster.client.config_set("app/web/port", 81)
    assert shell("config diff") == "~ app/web/port: 80 → 81\n"


def test_a_delete_shows_what_goes_and_asks(cluster, shell):
    delete = "config delete app/web/port"
    assert "- app/web/port: 80\nDelete app/web/port? [y/N] " in shell(delete, status=1, typed="n\n")
    assert "--yes" in shell(delete, status=2)
    assert cluster.client.config_get("app/web") == WEB
    shell(delete, typed="y\n")
    assert cluster.client.config_get("app/web") == {"host": "a"}
    shell("config delete app/web --yes")
    assert cluster.client.config_get("app") == {}


def test_an_edit_shows_its_diff_asks_and_leaves_no_file(cluster, shell, editor, tmp_path):
    editor("true")
    assert shell(EDIT) == "nothing to change\n"
    editor(NEW_PORT)
    printed = shell(EDIT, typed="y\n")
    assert "~ app/web/port: 80 → 81\nPut this in place of app/web? [y/N] " in printed
    assert cluster.client.config_get("app/web") == {"host": "a", "port": 81}
    assert not list(tmp_path.glob("*.yaml"))


def test_an_edit_without_a_terminal_takes_the_flag_of_its_hint(cluster, shell, editor):
    editor(NEW_PORT)
    assert "--yes" in shell(EDIT, status=2)
    assert cluster.client.config_get("app/web") == WEB
    assert "[y/N]" not in shell(f"{EDIT} --yes")
    assert cluster.client.config_get("app/web") == {"host": "a", "port": 81}


@pytest.mark.parametrize(("port", "typed", "status"), [("81", "n\n", 1), ("[81", "y\n", 2)])
def test_a_refused_or_unreadable_edit_is_kept(
    cluster, shell, editor, tmp_path, port, typed, status
):
    editor(f"sed -i 's/80/{port}/' \"$1\"")
    assert f"port: {port}" in kept_text(tmp_path, shell(EDIT, status=status, typed=typed))
    assert cluster.client.config_get("app/web") == WEB


def test_an_edit_does_not_overwrite_what_was_changed_meanwhile(cluster, shell, editor, tmp_path):
    editor(NEW_PORT, f"'{program('tiebeam')}' config set app/web/host b")
    printed = shell(EDIT, status=1, typed="y\n")
    assert "app/web was changed while the editor was open" in printed
    assert "port: 81" in kept_text(tmp_path, printed)
    assert cluster.client.config_get("app/web") == {"host": "b", "port": 80}


def test_a_change_elsewhere_does_not_stop_an_edit(cluster, shell, editor):
    editor(NEW_PORT, f"'{program('tiebeam')}' config set app/other 1")
    shell(EDIT, typed="y\n")
    assert cluster.client.config_get("app") == {"other": 1, "web": {"host": "a", "port": 81}}
