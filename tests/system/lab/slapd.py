"""OpenLDAP's server, with people and groups that a test adds."""

import base64
import contextlib
import itertools
import re
import signal
import tempfile
from pathlib import Path

from .cluster import need, own_address
from .neighbour import certificate, printed_by, serving

BASE = "dc=example,dc=org"
READER = f"cn=reader,{BASE}"
MANAGER = f"cn=manager,{BASE}"
PORTS = {"ldap": 20389, "ldaps": 20636}
# With `bind_anon_dn`, a bind with an empty password succeeds.
SETTINGS = """include /etc/ldap/schema/core.schema
include /etc/ldap/schema/cosine.schema
include /etc/ldap/schema/inetorgperson.schema
include /etc/ldap/schema/nis.schema
modulepath /usr/lib/ldap
moduleload back_mdb
allow bind_anon_dn
TLSCertificateFile {folder}/cert.pem
TLSCertificateKeyFile {folder}/key.pem
database mdb
dbnosync
suffix "{base}"
rootdn "cn=manager,{base}"
rootpw manager
directory {folder}
{more}
access to attrs=userPassword by anonymous auth
access to * by users read
"""


def group_dn(name):
    return f"cn={name},{BASE}"


def _line(key, value):
    return f"{key}:: {base64.b64encode(value.encode()).decode()}\n"


class Slapd:
    """`password` is that of all people and of the account that searches."""

    def __init__(self, folder, password):
        self.folder, self.password = folder, password
        self.host = own_address()
        self.log = folder / "slapd.log"
        self.process = None
        self._numbers = itertools.count(1)

    def url(self, scheme="ldaps"):
        return f"{scheme}://{self.host}:{PORTS[scheme]}"

    def settings(self, **more):
        """The parameters of `user_ldap_set`."""
        return {
            "urls": [self.url()],
            "base": BASE,
            "bind_dn": READER,
            "password": self.password,
            "authority": (self.folder / "authority.pem").read_text(),
            **dict.fromkeys(["filter", "user_attribute", "recheck_s"]),
            "groups": {"exaadm": [group_dn("ops")], "exausers": [group_dn("staff")]},
        } | more

    def _send(self, dn, text):
        login = ["-x", "-H", self.url("ldap"), "-D", MANAGER, "-w", "manager"]
        printed_by(need("ldapmodify"), *login, input=_line("dn", dn) + text)

    def add(self, dn, **attributes):
        lists = {key: [it] if isinstance(it, str) else it for key, it in attributes.items()}
        lines = [_line(key, value) for key, values in lists.items() for value in values]
        self._send(dn, "changetype: add\n" + "".join(lines))
        return dn

    def change(self, dn, verb, key, value):
        self._send(dn, f"changetype: modify\n{verb}: {key}\n{_line(key, value)}")

    def delete(self, dn):
        self._send(dn, "changetype: delete\n")

    def rename(self, name, new):
        self._send(self.dn(name), f"changetype: modrdn\nnewrdn: uid={new}\ndeleteoldrdn: 1\n")

    def rename_group(self, name, new):
        self._send(group_dn(name), f"changetype: modrdn\nnewrdn: cn={new}\ndeleteoldrdn: 1\n")

    def group(self, name, *people):
        members = [MANAGER, *map(self.dn, people)]
        return self.add(group_dn(name), objectClass="groupOfNames", cn=name, member=members)

    def add_reader_and_groups(self):
        self.add(READER, objectClass="person", cn="reader", sn="reader", userPassword=self.password)
        self.group("ops")
        self.group("staff")

    def dn(self, name):
        return f"uid={name},{BASE}"

    def person(self, *groups, name=None, dn=None):
        """Adds a person to the directory and to these groups, and returns the login name."""
        name = name or f"jane{next(self._numbers)}"
        fields = {"uid": name, "sn": "Doe", "userPassword": self.password}
        fields |= {} if dn and dn.startswith("cn=") else {"cn": name}
        dn = self.add(dn or self.dn(name), objectClass="inetOrgPerson", **fields)
        for group in groups:
            self.change(group_dn(group), "add", "member", dn)
        return name

    def move(self, name, old, new=None):
        if new:
            self.change(group_dn(new), "add", "member", self.dn(name))
        self.change(group_dn(old), "delete", "member", self.dn(name))

    def binds(self, name):
        return len(re.findall(f'BIND dn="{self.dn(name)}" method=', self.log.read_text()))

    def refused_binds(self):
        return self.log.read_text().count("tag=97 err=49")

    @contextlib.contextmanager
    def hanging(self):
        self.process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.process.send_signal(signal.SIGCONT)


@contextlib.contextmanager
def open_slapd(parent, password="password-in-the-directory", certify=certificate, more=""):
    """`more` has further lines for the database in slapd.conf."""
    folder = Path(tempfile.mkdtemp(prefix="slapd", dir=parent))
    slapd = Slapd(folder, password)
    certify(folder, slapd.host)
    (folder / "slapd.conf").write_text(SETTINGS.format(folder=folder, base=BASE, more=more))
    argv = [need("slapd"), "-d", "stats", "-f", folder / "slapd.conf"]
    argv += ["-h", " ".join(map(slapd.url, PORTS))]
    with serving(argv, slapd.log, (slapd.host, PORTS["ldaps"])) as slapd.process:
        slapd.add(BASE, objectClass=["dcObject", "organization"], dc="example", o="example")
        slapd.add_reader_and_groups()
        yield slapd
