"""One text gives a database the values that PostgreSQL reads from the same settings in a file."""

import subprocess

import pytest
import tiebeam

from lab.cluster import PATIENCE, wait_for
from lab.databases import postgres_programs
from lab.seeds import dice

NAMES = [f"own.p{number}" for number in range(8)]
WORDS = ["on", "4MB", "-1", "0.5", "a.b/c"]
PARTS = ["%m", " ", " ", ", ", "user=%u", "=", "#", " # a", "''", r"\'", r"\\", r"\t", '"', "é"]
# PostgreSQL reads these too, but they may be refused.
RARE = [r"\n", r"\101", r"\d"]


@pytest.fixture
def database(make_site):
    return make_site(1).create(redundancy=1)


def setting(name):
    parts = dice().choices(PARTS, k=dice().randint(0, 5))
    parts += dice().choices(RARE, k=dice().random() < 0.02)
    value = dice().choice(WORDS) if dice().random() < 0.3 else f"'{''.join(parts)}'"
    return name + dice().choice(["=", "=", " = ", "= "]) + value


def read_by_postgres(lines, folder):
    (folder / "postgresql.conf").write_text("".join(f"{line}\n" for line in lines))

    def read(name):
        argv = [postgres_programs() / "postgres", "-C", name, "-D", folder]
        return subprocess.check_output(argv, text=True, timeout=PATIENCE).removesuffix("\n")

    return {name: read(name) for name in NAMES}


@pytest.mark.long
def test_a_text_gives_what_postgresql_reads_or_is_refused(database, tmp_path):
    refused, texts = 0, 40
    for _ in range(texts):
        lines = [setting(name) for name in NAMES]
        lines[-1] += dice().choice(["", "  # a = 'b"])
        expected, text = read_by_postgres(lines, tmp_path), " ".join(lines)
        try:
            database.exec("db_configure", params=text).check()
        except tiebeam.InvalidParameter as error:
            assert any(part in text for part in RARE), f"{text}: {error}"
            refused += 1
            continue

        def is_equal(expected=expected):
            return {name: database.setting(name) for name in NAMES} == expected

        wait_for(f"{text} gives {expected}", is_equal)
    print(f"{texts} texts of {len(NAMES)} parameters: {refused} refused, and the others equal")
    assert refused < texts / 2
