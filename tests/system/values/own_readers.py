"""What each format's own tool reads from a file of settings.

A file's extension is its `--format`. Beside an export lies EXPORT.values: a JSON map from each
key, without a leading `/`, to what `etcdctl get --print-value-only` or `consul kv get` printed.

TIEBEAM_SETTINGS_FILES names a folder with real files, which `test_import.py` compares with these
readers. Without it, that test is left out.
"""

import json
import os
import subprocess
import tempfile
import tomllib
from pathlib import Path
from unittest import mock

import dotenv

from lab.cluster import PATIENCE, need

# A resource bundle is read as UTF-8, and else as Latin-1.
JAVA = """
class Read {
    static String hex(String text) throws Exception {
        return java.util.HexFormat.of().formatHex(text.getBytes("UTF-8"));
    }

    public static void main(String[] files) throws Exception {
        var bundle = new java.util.PropertyResourceBundle(new java.io.FileInputStream(files[0]));
        for (var key : bundle.keySet()) {
            System.out.println(hex(key) + "=" + hex(bundle.getString(key)));
        }
    }
}
"""


def run(*argv):
    return subprocess.check_output(argv, text=True, timeout=PATIENCE)


def read_env(file):
    """An import never reads its own environment."""
    with mock.patch.dict(os.environ, clear=True):
        return dotenv.dotenv_values(file)


def read_properties(file):
    with tempfile.TemporaryDirectory() as folder:
        source = Path(folder, "Read.java")
        source.write_text(JAVA)
        lines = run(need("java"), source, file).splitlines()
    return dict([bytes.fromhex(part).decode() for part in line.split("=")] for line in lines)


def read_toml(file):
    """An import keeps a time as written, so the file must write it as `isoformat` does."""
    values = tomllib.loads(file.read_bytes().decode())
    return json.loads(json.dumps(values, default=lambda time: time.isoformat()))


def read_export(file):
    tree = {}
    for key, value in json.loads(Path(f"{file}.values").read_text()).items():
        *folders, name = key.split("/")
        below = tree
        for folder in folders:
            below = below.setdefault(folder, {})
        below[name] = value
    return tree


READERS = {
    ".env": read_env,
    ".properties": read_properties,
    ".toml": read_toml,
    ".consul": read_export,
    ".etcd": read_export,
}


def real_files():
    folder = os.environ.get("TIEBEAM_SETTINGS_FILES")
    files = Path(folder).resolve().iterdir() if folder else []
    return sorted(file for file in files if file.suffix in READERS)
