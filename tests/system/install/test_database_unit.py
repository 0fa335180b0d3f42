"""A database under the package's systemd unit, on an empty Debian."""

import contextlib
import json
import subprocess
from pathlib import Path

import pytest

from lab.cluster import wait_for
from lab.container import NODE_SETTINGS, Container
from lab.databases import postgres_programs

# The test may have to wait for debootstrap.
pytestmark = pytest.mark.timeout(1800)

DATA = "/var/lib/tiebeam"
SETTINGS = "databases: {disks: {disk1: /srv}}\n" + NODE_SETTINGS
# One session inserts a row with its backend's id every 100 ms, until the file /stop exists.
WRITER = """
while [ ! -e /stop ]; do echo 'insert into seen values (pg_backend_pid());'; sleep 0.1; done |
    $PSQL -v ON_ERROR_STOP=1 >/dev/null 2>/errors
echo $? >/status
"""


@pytest.mark.long
def test_a_restart_of_the_unit_ends_no_session(shared):
    with contextlib.ExitStack() as stack:
        machine = Container(stack, shared)
        programs = postgres_programs()
        copy = Path(__file__).parents[2] / "runner/copy-postgres"
        subprocess.check_call([copy, machine.root, programs])
        machine.run("useradd --system postgres; apt-get install --yes /mnt/1/*.deb")
        place = f"--data {DATA} --node-id 11 --name n11 --listen 127.0.0.11:20003"
        machine.run(f"tiebeamd init {place} --cluster prod")
        machine.run(f"echo '{SETTINGS}' >> {DATA}/tiebeamd.yaml; systemctl enable --now tiebeamd")

        def job(words):
            return json.loads(machine.run(f"tiebeam --json exec {words}"))

        job("st_volume_create name: pg type: data disk: disk1 size: 1 GiB nodes: 11 redundancy: 1")
        made = job(
            "db_create db_name: shop data_volume_name: pg nodes: 11 num_active_nodes: 1 "
            "mem_size: 64 MiB"
        )
        psql = f"{programs}/psql -At {made['connect']}&password={made['password']}"
        psql += "&connect_timeout=30"

        def sql(statement):
            return machine.run(f"PSQL='{psql}'; $PSQL -c '{statement}'")

        sql("create table seen (pid int)")
        (machine.root / "writer").write_text(f"PSQL='{psql}'{WRITER}")
        machine.run("systemd-run sh /writer")
        for command in ("restart", "stop", "start", "kill --kill-whom=main --signal=KILL"):
            machine.run(f"systemctl {command} tiebeamd")
            count = "select count(*) from seen"
            enough = int(sql(count)) + 20
            wait_for(f"writes after {command}", lambda n=enough, q=count: int(sql(q)) > n)
        wait_for("the daemon has adopted it", lambda: job("db_state db_name: shop") == "running")
        machine.run("touch /stop; timeout 60 sh -c 'until [ -s /status ]; do sleep 0.1; done'")
        assert machine.run("cat /status /errors") == "0"
        assert sql("select count(distinct pid) from seen") == "1"
        groups = machine.run("grep Groups /proc/$(head -1 /srv/pg/*/data/postmaster.pid)/status")
        assert groups.split()[1:] == [machine.run("id -g postgres")]
