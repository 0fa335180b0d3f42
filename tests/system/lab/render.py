"""A server that is not a node, with a token and a template for `tiebeam render`."""

import contextlib
import subprocess

import yaml

from .cluster import PATIENCE, program, wait_for
from .templates import shell


def mark_secret(cluster, path, schema=None):
    """Deletes the value first, because a clear one cannot be marked."""
    cluster.client.config_delete(path)
    cluster.output("config_schema_set", path=path, schema=schema or {"secret": True})


class Renderer:
    """A `tiebeam render --watch`, which runs inside a `with`. `options` are those of `Popen`."""

    def __init__(self, argv, environment, log_file, **options):
        self.log_file = log_file
        with log_file.open("wb") as log:
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            self.process = subprocess.Popen(argv, env=environment, **streams | options)

    def __enter__(self):
        return self

    def __exit__(self, failure, *_):
        self.kill()
        if failure:
            print(self.log())

    def kill(self):
        self.process.kill()
        self.process.wait(PATIENCE)

    def stop(self):
        """Sends SIGTERM, as systemd does, and returns the exit status."""
        self.process.terminate()
        return self.process.wait(PATIENCE)

    def log(self):
        return self.log_file.read_text(errors="replace")

    def wait_until(self, what, look):
        def look_while_alive():
            assert self.process.poll() is None, self.log()
            return look()

        wait_for(what, look_while_alive, pause=0.02)

    def wait_for_log(self, text, count=1):
        self.wait_until(f"{count} times {text!r}", lambda: self.log().count(text) >= count)


class Server:
    """Renders the path of a `Service` into `a.conf`. Each reload adds a line to `reloads`."""

    def __init__(self, service, folder):
        folder.mkdir(exist_ok=True)
        self.folder = folder
        self.file = folder / "a.conf"
        self.template = folder / "web.yaml"
        self.token_file = folder / "token"
        self.state = folder / "state"
        self.argv = [program("tiebeam"), "render", self.template, "--state", self.state]
        self.environment = {
            "PATH": "/usr/sbin:/usr/bin:/sbin:/bin",
            "HOME": str(folder),
            "TIEBEAM_TOKEN_FILE": str(self.token_file),
        }
        self.token_file.touch(0o600)
        self.use(service)
        self.write_template()

    def use(self, service):
        """Later runs ask this service's cluster, with its token."""
        self.service = service
        self.environment["TIEBEAM_URL"] = ",".join(node.url for node in service.cluster.nodes)
        self.environment["TIEBEAM_CA"] = str(service.cluster.ca_file)
        self.token_file.write_text(service.token)

    def shell(self, script):
        # A command can outlive a killed renderer, and then find its folder deleted.
        return shell(f"cd {self.folder} || exit; {script}")

    def write_template(self, text="{{ VALUE }}", names=("a.conf",), file=None, **more):
        """`VALUE` stands for the variable of the service's path."""
        text = text.replace("VALUE", self.service.path.replace("/", "."))
        spec = {
            "reads": [self.service.path],
            "files": {str(self.folder / name): {"text": text} | (file or {}) for name in names},
            "reload": self.shell('echo "$(cat *.conf)" >>reloads'),
        }
        self.template.write_text(yaml.safe_dump(spec | more))

    def try_render(self, *flags, launcher=(), **variables):
        """The `CompletedProcess` of one run, with both outputs in `stdout`."""
        streams = {"input": "", "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        options = {"env": self.environment | variables, "text": True, "timeout": PATIENCE}
        return subprocess.run([*launcher, *self.argv, *flags], **streams, **options)

    def render(self, *flags, status=0, **options):
        """Both outputs of one run, which must end with this status."""
        ended = self.try_render(*flags, **options)
        assert ended.returncode == status, ended.stdout
        return ended.stdout

    def watch(self, *flags, launcher=(), **options):
        argv = [*launcher, *self.argv, "--watch", *flags]
        return Renderer(argv, self.environment, self.folder / "log", **options)

    def give_up(self):
        """Lets the present value fail `verify` twice. Two starts spare the pause in between."""
        for _ in range(2):
            with self.watch() as watcher:
                watcher.wait_for_log("error: `verify`")

    def text(self, name="a.conf"):
        with contextlib.suppress(FileNotFoundError):
            return (self.folder / name).read_text()
        return ""

    def reloads(self):
        return self.text("reloads").splitlines()
