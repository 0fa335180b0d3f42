"""A mail feed under the unprivileged unit, with Debian's Postfix and the manual's drop-in."""

import contextlib
import json
import re

import pytest

from lab.cluster import wait_for
from lab.container import NODE_SETTINGS, Container
from lab.folders import CHECKOUT

# The test may have to wait for debootstrap.
pytestmark = [pytest.mark.long, pytest.mark.timeout(1800)]

DATA = "/var/lib/tiebeam"
UNIT = "tiebeamd-unprivileged"
INSTALL_POSTFIX = """
echo postfix postfix/main_mailer_type select Local only | debconf-set-selections
echo postfix postfix/mailname string localhost | debconf-set-selections
apt-get install --yes /opt/postfix/*.deb
systemctl start postfix postfix@-
useradd oncall
"""


def test_postfix_takes_mail_only_with_the_manuals_drop_in(shared):
    manual = (CHECKOUT / "daemon/docs/feeds.md").read_text()
    drop_in = re.search(r"```ini\n(\[Service\].*?)```", manual, re.S)[1]
    with contextlib.ExitStack() as stack:
        machine = Container(stack, shared)
        machine.run(INSTALL_POSTFIX + "apt-get install --yes /mnt/1/*.deb")
        place = f"--data {DATA} --node-id 11 --name n11 --listen 127.0.0.11:20003"
        machine.run(f"tiebeamd init {place} --cluster prod")
        machine.run(f"echo '{NODE_SETTINGS}' >> {DATA}/tiebeamd.yaml; systemctl start {UNIT}")
        feed = "--as mail --to oncall@localhost --what '{names: [config_set]}'"
        machine.run(f"tiebeam feed set mail {feed}; tiebeam config set app/x 1")

        def error():
            return json.loads(machine.run("tiebeam --json feed list"))[0]["error"]

        def mailbox():
            return machine.run("cat /var/mail/oncall 2>/dev/null || true")

        refusal = wait_for("an error", error, pause=0.5)
        print(refusal)
        assert "Address family not supported" in refusal and not mailbox()

        folder = machine.root / f"etc/systemd/system/{UNIT}.service.d"
        folder.mkdir()
        (folder / "override.conf").write_text(drop_in)
        machine.run(f"systemctl daemon-reload; systemctl restart {UNIT}")
        wait_for("the mail", lambda: "config_set" in mailbox(), pause=0.5)
        wait_for("no error", lambda: not error(), pause=0.5)
        # The drop-in must add to the unit's list, and not replace it.
        families = machine.run(f"systemctl show --value -p RestrictAddressFamilies {UNIT}")
        assert set(families.split()) == {"AF_UNIX", "AF_INET", "AF_INET6", "AF_NETLINK"}
