"""The superuser's connections to a database."""

import psycopg

from lab.cluster import PATIENCE, wait_for


def log_in(shop, node, password):
    server = {"host": node.host, "port": shop.port, "dbname": "postgres", "sslmode": "require"}
    options = {"connect_timeout": PATIENCE, "autocommit": True}
    return psycopg.connect(user="tiebeam", password=password, **server, **options)


def is_open(session):
    try:
        session.execute("select")
    except psycopg.OperationalError:
        return False
    return True


def streams(shop, primary):
    """The id of each standby's sending process, by the name of its node."""
    query = "select application_name, pid from pg_stat_replication where state = 'streaming'"
    rows = (row.split("|") for row in shop.superuser(query, primary).splitlines())
    return {name.partition(".")[0]: pid for name, pid in rows}


def epoch_of(shop):
    """Each election begins a new timeline."""
    return shop.instance(primary := shop.primary())["timeline"], primary.name


def wait_until_refused(shop, standby):
    """Waits until the standby has lost its stream, and its password opens no new one."""

    def is_refused():
        logs = (shop.folder(standby) / "log").glob("*.log")
        return any("password authentication failed" in log.read_text() for log in logs)

    wait_for(f"{standby.name} is refused", is_refused)
