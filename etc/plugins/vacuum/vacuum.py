#!/usr/bin/python3
"""Vacuums the tables that have many dead rows."""

import json
import os
import subprocess
import sys
from pathlib import Path

DEAD_ROWS = """select coalesce(json_object_agg(relid::regclass, n_dead_tup), '{}')
    from pg_stat_user_tables where n_dead_tup >= """


def psql(uri: str, password: str, sql: str) -> str:
    # Every user can read a process's arguments, so the password goes into the environment.
    environment = {**os.environ, "PGPASSWORD": password, "PGCONNECT_TIMEOUT": "10"}
    argv = ["psql", "-XAtqw", f"--dbname={uri}", f"--command={sql}"]
    ended = subprocess.run(argv, env=environment, stdout=subprocess.PIPE, text=True, check=False)
    if ended.returncode != 0:
        sys.exit(ended.returncode)
    return ended.stdout


def main() -> None:
    call = json.load(sys.stdin)
    params = call["params"]
    uri = params["uri"]
    password = params["password"]
    tables = json.loads(psql(uri, password, f"{DEAD_ROWS}{params.get('dead_rows_min', 1000)}"))
    if not call["dry_run"]:
        for table, dead_rows in tables.items():
            print(f"{table}: {dead_rows} dead rows", flush=True)
            psql(uri, password, f"vacuum (analyze) {table}")
    Path(os.environ["TIEBEAM_RESULT"]).write_text(json.dumps({"output": tables}))


if __name__ == "__main__":
    main()
