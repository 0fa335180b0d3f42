name: vacuum
version: "1.0"
jobs:
  vacuum_tables:
    kind: act
    summary: Vacuum the tables of a database that have the most dead rows
    description: A dry run lists those tables. The nodes need psql.
    run: [vacuum.py]
    params:
      - {name: uri, about: "the database's URI from db_info, with a user but no password"}
      - {name: password, about: that user's password, secret: true}
      - name: dead_rows_min
        type: int
        about: "leave tables with fewer dead rows alone (default: 1000)"
        optional: true
    groups: [exadbadm]
    once: true
    dry_run: true
    timeout_s: 3600
