"""Files and the history, with both clients against the cluster that `TIEBEAM_DEV` names."""

import gzip
import io
import json
import os
import secrets
import time
from datetime import datetime, timedelta, timezone

import pytest

import tiebeam
from tiebeam._target import arguments_from_environment

pytestmark = pytest.mark.skipif(
    not os.environ.get("TIEBEAM_DEV"),
    reason="TIEBEAM_DEV is not set: no cluster to test against (tiebeamd dev --exec sets it)",
)

# Several pieces, and a shorter last one.
CONTENT = bytes(range(251)) * 2500
PATIENCE_S = 60


@pytest.fixture(scope="module")
def admin():
    with tiebeam.Client.from_environment() as client:
        yield client


@pytest.fixture(scope="module")
def bucket(admin):
    name = f"py{secrets.token_hex(4)}"
    admin.jobs.bucket_add(bucket_name=name, public=False)
    admin.upload(CONTENT, f"{name}/whole")
    yield name
    admin.jobs(check=False).bucket_delete(bucket_name=name)


@pytest.fixture
def client(connect):
    return connect(**arguments_from_environment(os.environ))


def stored(client, path):
    file = io.BytesIO()
    assert client.download(path, file) == len(file.getvalue())
    return file.getvalue()


def pipe_with(content):
    reading, writing = os.pipe()
    os.write(writing, content)
    os.close(writing)
    return os.fdopen(reading, "rb")


@pytest.mark.parametrize("content", [b"", CONTENT], ids=["empty", "binary"])
def test_a_file_comes_back_as_it_was(client, bucket, tmp_path, content):
    (tmp_path / "up").write_bytes(content)
    assert client.upload(str(tmp_path / "up"), f"{bucket}/file") == len(content)
    longest = tmp_path / ("n" * 255)
    assert client.download(f"{bucket}/file", longest) == len(content)
    assert longest.read_bytes() == content
    assert longest.stat().st_mode == (tmp_path / "up").stat().st_mode


def test_an_open_file_is_read_from_its_position_and_stays_open(client, bucket):
    with gzip.open(io.BytesIO(gzip.compress(CONTENT))) as file:
        file.seek(3)
        client.upload(file, f"{bucket}/rest")
        assert not file.closed
    assert stored(client, f"{bucket}/rest") == CONTENT[3:]


def test_pipes_pass_through_every_node(connect, admin, bucket):
    arguments = arguments_from_environment(os.environ)
    for node in admin.jobs.node_list().output.values():
        client = connect(**{**arguments, "urls": node["address"]})
        with pipe_with(node["name"].encode()) as source:
            client.upload(source, f"{bucket}/piped")
        reading, writing = os.pipe()
        with os.fdopen(reading, "rb") as pipe:
            client.download(f"{bucket}/piped", f"/dev/fd/{writing}")
            os.close(writing)
            assert pipe.read() == node["name"].encode()


def test_a_pipe_is_uploaded_after_the_login_has_expired(client, bucket):
    client.login(ttl_s=1)
    time.sleep(1.1)
    with pipe_with(b"late") as source:
        assert client.upload(source, f"{bucket}/late") == 4


def test_a_name_is_taken_literally(client, bucket):
    names = ["a b+c", "50%2Fd", "e?f=g#h", "größe/日本"]
    for name in names:
        client.upload(name.encode(), f"{bucket}/odd/{name}")
        assert stored(client, f"{bucket}/odd/{name}") == name.encode()
    listed = client.jobs.file_list(path=f"{bucket}/odd").output
    assert {file["path"].partition("odd/")[2] for file in listed} == set(names)


def test_a_download_keeps_the_mode_and_follows_a_link(client, bucket, tmp_path):
    (tmp_path / "file").touch(0o600)
    (tmp_path / "link").symlink_to("file")
    client.download(f"{bucket}/whole", tmp_path / "link")
    assert (tmp_path / "file").read_bytes() == CONTENT
    assert (tmp_path / "file").stat().st_mode & 0o777 == 0o600


def test_a_refusal_has_its_status_and_writes_nothing(client, bucket, tmp_path):
    with pytest.raises(tiebeam.TransferRefused) as missing:
        client.download(f"{bucket}/none", tmp_path / "new")
    assert missing.value.status == 404
    assert not list(tmp_path.iterdir())
    # The refusal comes while the client still sends.
    with pytest.raises(tiebeam.TransferRefused) as missing:
        client.upload(CONTENT * 40, f"no{bucket}/file")
    assert missing.value.status == 404


def test_wrong_arguments_are_refused(client, bucket, tmp_path):
    for path in [bucket, f"{bucket}/", f"/{bucket}/a", f"{bucket}/a/../whole"]:
        with pytest.raises(ValueError, match="BUCKET/PATH"):
            client.upload(b"", path)
    with pytest.raises(TypeError, match="binary"):
        client.upload(io.StringIO("text"), f"{bucket}/whole")
    with pytest.raises(FileNotFoundError):
        client.upload(tmp_path / "none", f"{bucket}/whole")
    with pytest.raises(IsADirectoryError):
        client.download(f"{bucket}/whole", tmp_path)


def test_a_local_error_is_raised_and_the_stored_file_stays(client, bucket):
    class Failing(io.BytesIO):
        def read(self, size):
            if self.tell():
                raise OSError("bad sector")
            return super().read(size)

    with pytest.raises(OSError, match="bad sector"):
        client.upload(Failing(CONTENT[::-1]), f"{bucket}/whole")
    with pytest.raises(OSError, match="No space"):
        client.download(f"{bucket}/whole", "/dev/full")
    assert stored(client, f"{bucket}/whole") == CONTENT


@pytest.fixture(scope="module")
def past(admin):
    """A user with a login, changes that fill more than a page of an export, and a failed job."""
    name, password = f"py{secrets.token_hex(4)}", secrets.token_urlsafe(16)
    userid = 20_000 + secrets.randbelow(40_000)
    admin.jobs.user_create(username=name, userid=userid, group="exaadm", password=password)
    login = {"user": name, "password": password, "password_file": None}
    with tiebeam.Client(**{**arguments_from_environment(os.environ), **login}) as client:
        jobs = client.jobs(reason="a past")
        ran = [jobs.config_set(path=f"app/{name}", value=f"{n:02}" * 25_000) for n in range(20)]
        ran.append(jobs["config_delete"](path=f"app/{name}"))
        ran.append(jobs(check=False).user_info(username="nobody"))
    until = time.monotonic() + PATIENCE_S
    while sum(bool(record.get("index")) for record in admin.history(user=name)) <= len(ran):
        assert time.monotonic() < until, "the records do not arrive"
        time.sleep(0.1)
    yield name, [result.job_id for result in ran]
    admin.jobs.user_delete(username=name)


def test_jobs_and_logins_are_iterated_apart(client, past):
    user, jobs = past
    found = list(client.job_history(user=user))
    assert sorted(record["job"] for record in found) == sorted(jobs)
    assert {record["reason"] for record in found} == {"a past"}
    assert list(client.job_history(user=user, limit=2)) == found[:2]
    assert [record["audit"] for record in client.access_history(user=user, limit=1)] == ["login"]


def test_the_filters_of_the_api_are_taken(client, past):
    user, jobs = past
    yesterday = datetime.now(timezone(timedelta(hours=9))) - timedelta(days=1)
    for search in [client.history, client.job_history]:
        assert [it["job"] for it in search(user=user, kind="read", since=yesterday)] == jobs[-1:]
        assert [it["job"] for it in search(job=jobs[0], parts=False, dry_runs=False)] == jobs[:1]
        for none in [{"device": "none"}, {"until": yesterday}, {"whole": jobs[0]}]:
            assert not list(search(user=user, **none))
        with pytest.raises(TypeError, match="usr"):
            list(search(usr=user))


def test_an_export_has_every_job_once(client, past):
    user, jobs = past
    pages = list(client.history_export(user=user))
    assert len(pages) > 1
    records = [json.loads(line) for page in pages for line in page.lines.splitlines()]
    assert sorted(it["record"]["job"] for it in records if it["type"] == "job") == sorted(jobs)
    part = client.history_export(user=user, after=records[1]["index"], last=records[2]["index"])
    assert json.loads("".join(page.lines for page in part)) == records[2]


def test_jobs_are_counted(client, past):
    assert client.history_counts("name", "outcome", user=past[0]).counts == [
        {"name": "config_delete", "outcome": "ok", "count": 1},
        {"name": "config_set", "outcome": "ok", "count": 20},
        {"name": "user_info", "outcome": "failed", "count": 1},
    ]
    with pytest.raises(tiebeam.RpcError):
        client.history_counts("colour")
