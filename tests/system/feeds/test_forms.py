"""Chats, mail and files. Syslog is tested where there is one: with the installed packages."""

import email
import email.policy
import json
import os
import re

import pytest
import tiebeam
from aiosmtpd.controller import Controller

from lab.cluster import need, own_address, wait_for

CHANGES = {"names": ["config_set"]}
SMTP_PORT = 2525


class Mailbox(list):
    async def handle_DATA(self, _server, _session, envelope):
        self.append(envelope)
        return "250 OK"


def test_slack_gets_a_text_with_a_link_and_no_markup_of_a_user(feed, receiver, change):
    feed("slack", to=receiver.url, what=CHANGES)
    job = change(reason="<!channel>")
    text = wait_for("a message", receiver.taken)[0]["text"]
    assert all(word in text for word in ("config_set", "admin", f"/console/jobs/{job}"))
    assert "<!channel>" not in text


@pytest.mark.parametrize("before", ["", "` ", "`` "], ids=["plain", "backtick", "two backticks"])
def test_a_mention_and_a_link_in_a_reason_stay_in_a_code_span(feed, receiver, change, before):
    markup = "@channel [the runbook](https://example.invalid/)"
    feed("slack", to=receiver.url, what=CHANGES)
    change(reason=before + markup)
    text = wait_for("a message", receiver.taken)[0]["text"]
    (span,) = re.findall(r"`([^`\n]+)`", text)
    assert markup in span
    assert (text.count("`"), text.count("@channel")) == (2, 1)


def test_teams_gets_an_adaptive_card_with_a_link(feed, receiver, change):
    feed("teams", to=receiver.url, what=CHANGES)
    job = change()
    message = wait_for("a message", receiver.taken)[0]
    (card,) = message["attachments"]
    assert message["type"] == "message"
    assert card["contentType"] == "application/vnd.microsoft.card.adaptive"
    assert card["content"]["type"] == "AdaptiveCard"
    assert f"/console/jobs/{job}" in json.dumps(card["content"])


def test_a_file_of_lines_is_rotated_by_renaming(cluster, feed, change):
    path = cluster.nodes[0].data / "feeds/ops.jsonl"
    feed("lines", to="file", what=CHANGES)
    for _ in range(2):
        job = change()
        wait_for("a line", lambda: path.exists() and path.read_text().endswith("\n"))
        (line,) = path.rename(path.with_suffix(".old")).read_text().splitlines()
        assert json.loads(line)["data"]["job"] == job


@pytest.fixture
def mailing(make_cluster, tmp_path):
    """A cluster whose `sendmail` is msmtp, and the address of the server that this calls."""
    host = own_address()
    sendmail = tmp_path / "sendmail"
    options = f"--host={host} --port={SMTP_PORT} --from=tiebeam@example.invalid"
    sendmail.write_text(f'#!/bin/sh\nexec {need("msmtp")} {options} "$@"\n')
    sendmail.chmod(0o755)
    return make_cluster(environment={"PATH": f"{tmp_path}:{os.environ['PATH']}"}), host


def open_mailbox(host, request):
    mailbox = Mailbox()
    server = Controller(mailbox, host, SMTP_PORT, server_hostname="mail", ready_timeout=60)
    server.start()
    request.addfinalizer(server.stop)
    return mailbox


def test_a_mail_waits_for_its_server(mailing, request):
    cluster, host = mailing
    cluster.output("feed_set", {"as": "mail"}, name="ops", to="ops@example.invalid", what=CHANGES)
    job = cluster.client.config_set("app/x", 1, reason="Störung").job_id
    assert "sendmail" in wait_for("an error", lambda: cluster.output("feed_list")[0]["error"])
    mailbox = open_mailbox(host, request)
    (envelope,) = wait_for("a mail", lambda: mailbox)
    mail = email.message_from_bytes(envelope.content, policy=email.policy.default)
    assert envelope.rcpt_tos == [mail["To"]] == ["ops@example.invalid"]
    assert "config_set" in mail["Subject"]
    assert envelope.content.partition(b"\r\n\r\n")[0].isascii()
    assert f"/console/jobs/{job}" in mail.get_content()
    assert "Störung" in mail.get_content()


def mailed(mailing, request, reason=None, **fields):
    """The envelope and the mail about one change, from a feed with these fields."""
    cluster, host = mailing
    mailbox = open_mailbox(host, request)
    cluster.output("feed_set", {"as": "mail"}, name="ops", what=CHANGES, **fields)
    cluster.client.config_set("app/x", 1, reason=reason)
    (envelope,) = wait_for("a mail", lambda: mailbox)
    assert max(map(len, envelope.content.split(b"\r\n"))) <= 998
    return envelope, email.message_from_bytes(envelope.content, policy=email.policy.default)


def test_a_long_reason_arrives_whole_in_short_lines(mailing, request):
    reason = "".join(chr(0x4E00 + at) for at in range(500))
    _, mail = mailed(mailing, request, reason, to="ops@example.invalid")
    assert f"Reason: {reason}" in mail.get_content().splitlines()


def test_a_mail_has_several_recipients_and_a_sender(mailing, request):
    # Together they are longer than a line may be.
    recipients = [f"operator-{n}-of-the-night-shift@example.invalid" for n in range(32)]
    to = f"{recipients[0]},{', '.join(recipients[1:])}"
    envelope, mail = mailed(mailing, request, to=to, **{"from": "cluster@example.invalid"})
    assert envelope.rcpt_tos == [one.addr_spec for one in mail["To"].addresses] == recipients
    assert envelope.mail_from == mail["From"] == "cluster@example.invalid"


@pytest.mark.parametrize(
    ("field", "text"),
    [
        ("to", "ops@example.invalid,"),
        ("to", "ops@example.invalid,-oQ"),
        ("to", ",".join(["ops@example.invalid"] * 33)),
        ("from", "one@example.invalid,two@example.invalid"),
        ("from", "-oQ"),
    ],
    ids=["empty recipient", "option as recipient", "too many", "two senders", "option as sender"],
)
def test_what_is_no_mail_address_is_refused(cluster, field, text):
    fields = {"name": "ops", "as": "mail", "to": "ops@example.invalid", field: text}
    with pytest.raises(tiebeam.InvalidParameter) as refusal:
        cluster.client.exec("feed_set", fields, dry_run=True)
    assert refusal.value.field == field
