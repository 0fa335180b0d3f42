"""An S3 server that checks signatures, and a web server: both are rclone."""

import contextlib
import shutil
import signal
import subprocess
from dataclasses import dataclass
from pathlib import Path

from .cluster import own_address
from .neighbour import certificate, prepared, printed_by, serving

ACCESS_KEY = "DEPOTREADER"
SECRET_KEY = "a/secret+of-the-depot"
PORT = 9000


@dataclass
class Bucket:
    url: str
    # What lies in this folder is in the bucket.
    folder: Path
    authority: Path
    server: subprocess.Popen

    @contextlib.contextmanager
    def hanging(self):
        """The server accepts connections meanwhile, and answers none."""
        self.server.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.server.send_signal(signal.SIGCONT)

    def volume(self, name):
        """The parameters of `remote_volume_add`."""
        place = {"vol_type": "s3", "url": self.url, "authority": self.authority.read_text()}
        return {"remote_volume_name": name, "username": ACCESS_KEY, "password": SECRET_KEY} | place


def _rclone():
    # Debian 12's rclone is older than `serve s3`.
    if (own := shutil.which("rclone")) and " s3 " in printed_by(own, "serve", "--help"):
        return own
    return prepared("rclone") / "env/bin/rclone"


@contextlib.contextmanager
def open_bucket(folder, protocol="s3", writable=False):
    """With the protocol `http`, everybody may read the files. Both protocols run over TLS."""
    host, files = own_address(), folder / "buckets/firmware"
    files.mkdir(parents=True)
    certificate(folder, host)
    argv = [_rclone(), "serve", protocol, files.parent, f"--addr={host}:{PORT}", "--config="]
    argv += ["--cert=cert.pem", "--key=key.pem"]
    # Without its cache of directories, rclone takes seconds for each request of a backup.
    if not writable:
        argv += ["--dir-cache-time=0s", "--read-only"]
    if protocol == "s3":
        argv.append(f"--auth-key={ACCESS_KEY},{SECRET_KEY}")
    with serving(argv, folder / "rclone.log", (host, PORT)) as server:
        yield Bucket(f"https://{host}:{PORT}/firmware", files, folder / "authority.pem", server)
