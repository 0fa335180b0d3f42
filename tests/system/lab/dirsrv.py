"""389 Directory Server, the LDAP server of FreeIPA, with the same entries as `slapd`."""

import contextlib
import os
import pwd
import re
import shutil
from pathlib import Path

from .cluster import PATIENCE, need
from .databases import shared_folder
from .neighbour import certificate, printed_by, serving
from .slapd import BASE, MANAGER, PORTS, Slapd

TEMPLATE = Path("/usr/share/dirsrv/data/template-dse.ldif")
USERS_READ = '(targetattr="*")(version 3.0; acl "users"; allow (read,search) userdn="ldap:///all";)'


def _configure(folder, host, user):
    shutil.copy("/etc/dirsrv/config/slapd-collations.conf", folder)
    values = {"rootdn": MANAGER, "ds_passwd": "{CLEAR}manager", "ds_user": user, "ds_suffix": BASE}
    values |= {"fqdn": host, "ds_port": PORTS["ldap"], "db_lib": "bdb"}
    values |= {"ldapi_enabled": "off", "ldapi_autobind": "off"}
    values["schema_dir"] = shutil.copytree("/etc/dirsrv/schema", folder / "schema")
    values |= dict.fromkeys(["db_dir", "db_home_dir"], folder / "db")
    text = re.sub(r"%(\w+)%", lambda key: str(values.get(key[1], folder)), TEMPLATE.read_text())
    more = {"security": "on", "secureport": PORTS["ldaps"]}
    more |= dict.fromkeys(["listenhost", "securelistenhost"], host)
    lines = "".join(f"\nnsslapd-{key}: {value}" for key, value in more.items())
    (folder / "dse.ldif").write_text(text.replace("\n\n", f"{lines}\n\n", 1))
    certificate(folder, host)
    for tool, line in [
        ("certutil", "-d . -N --empty-password"),
        ("certutil", "-d . -A -i authority.pem -n authority -t C,,"),
        (
            "openssl",
            "pkcs12 -export -in cert.pem -inkey key.pem -name Server-Cert -out p12 -passout pass:x",
        ),
        ("pk12util", "-d . -i p12 -W x"),
    ]:
        printed_by(need(tool), *line.split(), cwd=folder)
    for path in [folder, *folder.rglob("*")]:
        shutil.chown(path, user)


@contextlib.contextmanager
def open_dirsrv():
    program = need("ns-slapd")
    # Never root: the server would set the mode of /dev/null to 0644, for the whole machine.
    user = pwd.getpwuid(os.geteuid()).pw_name if os.geteuid() else "nobody"
    identity = {"user": user, "group": pwd.getpwnam(user).pw_gid}
    with shared_folder() as parent:
        folder = parent / f"slapd-{parent.name}"
        folder.mkdir()
        server = Slapd(folder, "password-in-the-directory")
        _configure(folder, server.host, user)

        @contextlib.contextmanager
        def running():
            argv = [program, "-d", "0", "-D", folder]
            with serving(argv, server.log, (server.host, PORTS["ldaps"]), **identity) as process:
                try:
                    yield
                finally:
                    # After SIGKILL, its semaphore would stay in /dev/shm.
                    process.terminate()
                    process.wait(PATIENCE)

        with running():
            backend = {
                "objectClass": ["extensibleObject", "nsBackendInstance"],
                "nsslapd-suffix": BASE,
            }
            server.add("cn=main,cn=ldbm database,cn=plugins,cn=config", cn="main", **backend)
            tree = {"objectClass": ["extensibleObject", "nsMappingTree"], "cn": BASE}
            tree |= {"nsslapd-state": "backend", "nsslapd-backend": "main"}
            server.add(f'cn="{BASE}",cn=mapping tree,cn=config', **tree)
        # Entries get an entryUUID only after a restart.
        with running():
            server.add(BASE, objectClass="domain", dc="example", aci=USERS_READ)
            server.add_reader_and_groups()
            yield server
