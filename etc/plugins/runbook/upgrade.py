#!/usr/bin/python3
"""A rolling upgrade. It stops at the first server that fails, and puts that one back."""

import tiebeam
from runbook import Run

run = Run()


def upgrade(host: str) -> None:
    def do(program: str, **values: str) -> None:
        run.step(program, "device_run", devices=host, program=program, with_=values)

    do("drain")
    try:
        do("upgrade", version=run.params["version"])
        do("verify")
    except tiebeam.Failed:
        do("downgrade")
        do("enable")
        raise
    do("enable")


for host in run.params["hosts"]:
    run.part(host, upgrade, host)
