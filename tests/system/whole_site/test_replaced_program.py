"""The event for which the site needs an installation of PostgreSQL of its own."""

import random

import pytest

from lab.cluster import SETTINGS
from lab.postgres_packages import private_postgres, replace_file
from whole_site import harmless, oracle
from whole_site.moments import MOMENTS
from whole_site.site import DEADLINE, open_whole_site
from whole_site.test_site import FIRST_SEED, live_through


def program_is_replaced(site, moment, _):
    database = site.database

    def copies():
        return [database.agent_log(node).count("Rebuild") for node in site.voters]

    primary, copied = database.primary(), copies()
    pid = database.postmaster(primary)
    with moment:
        replace_file(primary.settings["databases.programs"] / "postgres")
    site.wait_for_problem(database.name, "was replaced", "db_restart")
    oracle.expect(site, oracle.writer, oracle.jobs_ended)
    assert database.postmaster(database.primary()) == pid, "nobody has asked for a restart"
    options = {"reason": site.unique("update"), "timeout": DEADLINE}
    restart = site.cluster.client.exec("db_restart", {"db_name": database.name}, **options)
    database.wait_complete()
    assert copies() == copied
    harmless.database_owner(site)
    site.blames(database.name, restart)


@pytest.mark.long
@pytest.mark.parametrize("seed", [FIRST_SEED])
def test_the_site_survives_a_replaced_postgres(tmp_path_factory, monkeypatch, seed):
    print(f"TIEBEAM_SEED={seed}")
    generator = random.Random(seed)
    order = [(program_is_replaced, generator.choice(MOMENTS))]
    with private_postgres() as programs:
        monkeypatch.setitem(SETTINGS, "databases.programs", programs)
        live_through(open_whole_site(tmp_path_factory.mktemp("c")), order, generator, [])
