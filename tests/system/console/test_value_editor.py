"""The editor of *Values* and the form *Set a value*, for an administrator and for both permits."""

import contextlib
import itertools
import json
import re
from datetime import UTC, datetime, timedelta

import pytest
from playwright.sync_api import expect

from lab.browser import (
    MARKUP,
    PHONE,
    Profile,
    button,
    card,
    check_sizes,
    choose_type,
    edit_value,
    field,
    fill,
    findings,
    preview_and_start,
    row,
    save_value,
    section,
    shown_job,
    visit,
)
from lab.records import wait_for_record
from lab.team import HOMES, issue_permits
from values.vault import new_password, revealed

USERS = ["dana", *(pytest.param(user, marks=pytest.mark.long) for user in ("admin", "bob"))]
# The command line would take each for something else, or refuse it.
WORDS = ["0042", "[section]\nkey = 1\n", "no", "1.10", "{{ name }}", '"open', " padded ", ""]
INI = "[db]\r\nhost = db1\r\n"
_numbers = itertools.count(1)


@pytest.fixture(scope="module")
def cluster(make_module_cluster, sources):
    cluster = make_module_cluster(environment=sources)
    issue_permits(cluster)
    return cluster


@pytest.fixture(scope="module")
def carol(cluster):
    return cluster.user("carol", "exaadm")


@pytest.fixture(scope="module")
def profile_of(browser, cluster):
    """Each user logs in once."""
    profiles = {}
    with contextlib.ExitStack() as stack:

        def find(user):
            if user not in profiles:
                profiles[user] = stack.enter_context(contextlib.closing(Profile(browser)))
                profiles[user].open(cluster.nodes[0], "config", user).close()
            return profiles[user]

        yield find


@pytest.fixture(params=USERS)
def user(request):
    return request.param


@pytest.fixture
def home(user):
    """A new path that the user may change."""
    return f"{HOMES[user]}/api{next(_numbers)}"


@pytest.fixture
def show(profile_of, cluster, user, home):
    """`show(values)` stores them at `home`, and opens its page in a new tab."""
    with contextlib.ExitStack() as stack:

        def show(values, **params):
            cluster.output("config_set", params, path=home, value=values)
            page = profile_of(user).open(cluster.nodes[0], f"config/{home}", user=None)
            return stack.enter_context(contextlib.closing(page))

        yield show


def addresses(page):
    return page.url + str(page.eval_on_selector_all("a", "all => all.map((it) => it.href)"))


def recorded(cluster, last_job, home):
    """The whole records of the jobs at `home`, with previews, once the history has `last_job`."""
    wait_for_record(cluster, last_job)
    jobs = [it["job"] for it in cluster.client.history(name="config_set", text=home)]
    return [cluster.client.info(job) for job in jobs]


def test_a_new_password_is_encrypted_and_is_in_no_record(show, cluster, home):
    page, path, password = show({"host": "db1"}), f"{home}/db_password", new_password()
    button(page, "Set a value").click()
    expect(field(page, "path")).to_have_value(f"{home}/")
    fill(page, path=path, value=password)
    button(page, "Preview").click()
    expect(page.locator("#job-form .notice")).to_contain_text(
        "looks like a secret, and is encrypted"
    )
    expect(page.locator("#answer ins")).to_have_text("a secret")
    expect(page.locator("#answer")).to_contain_text(f"{path} is marked as a secret")
    assert password not in addresses(page)
    button(page, "Start").click()
    history = recorded(cluster, shown_job(page, "ok"), path)
    assert password not in json.dumps(history) + page.content()
    assert [it["mode"] == "dry_run" for it in history] == [False, True]
    assert revealed(cluster, path) == password != cluster.client.config_get(path)


@pytest.mark.long
def test_the_type_secret_encrypts_any_value_and_more_options_keep_it_out_of_addresses(
    show, cluster, home
):
    page, secret = show({"greeting": "hello"}), f"open {new_password()}"
    edit_value(page, "greeting")
    choose_type(page, "secret")
    fill(page, value=secret, **{"-reason": "not for everybody"})
    expect(page.locator(".editor ins")).to_have_text("a secret")
    assert secret[5:] not in addresses(page)
    button(page, "More options").click()
    expect(field(page.locator("#job-form"), "value")).to_have_value(secret)
    expect(page.get_by_label("Reason")).to_have_value("not for everybody")
    assert secret[5:] not in addresses(page)
    assert secret not in json.dumps(recorded(cluster, preview_and_start(page), home))
    path = f"{home}/greeting"
    assert revealed(cluster, path) == secret != cluster.client.config_get(path)


@pytest.mark.long
@pytest.mark.parametrize("user", ["dana"])
def test_a_value_that_only_looks_like_a_secret_is_stored_in_clear(show, cluster, home):
    page, word = show({"host": "db1"}), new_password()
    button(page, "Set a value").click()
    fill(page, path=f"{home}/token", value=word)
    button(page, "Preview").click()
    expect(page.locator("#answer ins")).to_have_text("a secret")
    page.get_by_label("It is no secret").check()
    expect(page.locator("#job-form .notice")).to_contain_text("keeps it in clear")
    preview_and_start(page)
    assert cluster.client.config_get(f"{home}/token") == word


@pytest.mark.long
@pytest.mark.parametrize("user", ["dana"])
def test_a_map_that_lacks_a_secret_is_refused_with_the_way_out(show, cluster, home):
    page = show({"db": {"pw": "first"}}, secrets=[f"{home}/db/pw"])
    button(page, "Set a value").click()
    choose_type(page, "list or map")
    fill(page, path=f"{home}/db", value="{port: 1}")
    button(page, "Preview").click()
    expect(page.get_by_role("alert")).to_contain_text(f"{home}/db/pw")
    expect(page.get_by_role("alert")).to_contain_text("remove_secrets")
    expect(field(page, "remove_secrets")).to_have_count(1)


def test_a_secret_keeps_its_digits(show, cluster, home):
    path = f"{home}/db_password"
    page = show({"db_password": new_password(), "host": "db1", "port": 5432}, secrets=[path])
    edit_value(page, "db_password")
    expect(page.get_by_label("Type")).to_have_value("secret")
    expect(field(page, "value")).to_have_value("")
    fill(page, value="007123", **{"-reason": "the yearly change"})
    expect(page.locator(".editor ins")).to_have_text("a secret")
    expect(field(page, "value")).to_have_css("-webkit-text-security", "disc")
    check_sizes(page, "editor-secret")
    save_value(page, "007123")
    assert revealed(cluster, path) == "007123"


@pytest.mark.parametrize("words", [WORDS[:2], pytest.param(WORDS[2:], marks=pytest.mark.long)])
def test_a_text_is_stored_as_it_is_typed(show, cluster, home, words):
    page = show({f"key{at}": "old" for at in range(len(words))})
    for at, word in enumerate(words):
        edit_value(page, f"key{at}")
        save_value(page, word)
    assert list(cluster.client.config_get(home).values()) == words


@pytest.mark.long
def test_a_text_opens_with_its_lines_and_keeps_their_ends(show, cluster, home):
    page = show({"ini": INI})
    edit_value(page, "ini")
    expect(field(page, "value")).to_have_value("[db]\nhost = db1\n")
    save_value(page, "[db]\nhost = db2\n")
    assert cluster.client.config_get(f"{home}/ini") == INI.replace("db1", "db2")


@pytest.mark.long
def test_a_value_keeps_its_type_until_another_is_chosen(show, cluster, home):
    page = show({"port": 80})
    edit_value(page, "port")
    for wrong in ("0042", ""):
        fill(page, value=wrong)
        expect(page.get_by_role("alert")).to_contain_text("write a number")
        expect(button(page, "Save")).to_be_disabled()
    steps = [("text", "80", "80"), ("boolean", "false", False), ("list or map", "[a]", ["a"])]
    for name, text, value in steps:
        choose_type(page, name)
        save_value(page, text)
        assert cluster.client.config_get(f"{home}/port") == value
        expect(row(card(page, "Values"), "port").locator("code")).to_have_text(json.dumps(value))
        edit_value(page, "port")
        expect(page.get_by_label("Type")).to_have_value(name)


@pytest.mark.long
def test_the_input_outlasts_a_link_another_edit_and_a_new_key_above(show, cluster, home):
    page, questions = show({"colour": "blue", "size": 1}), []
    page.on("dialog", lambda question: (questions.append(question.message), question.dismiss()))
    edit_value(page, "colour")
    fill(page, value="red", **{"-reason": "the sale"})
    section(page, "Jobs").click()
    edit_value(page, "size")
    field(page, "value").press("Escape")
    assert ["input is lost" in question for question in questions] == 3 * [True]
    cluster.client.config_set(f"{home}/above", 1)
    expect(button(page, "above")).to_be_visible()
    expect(field(page, "value")).to_have_value("red")
    expect(page.get_by_label("Reason")).to_have_value("the sale")
    button(page, "Save").click()
    expect(row(card(page, "Values"), "colour")).to_contain_text('"red"')
    [change] = cluster.output("config_log", path=f"{home}/colour", limit=1)
    assert change["reason"] == "the sale"


@pytest.mark.long
def test_the_input_outlasts_the_deletion_of_its_key(show, cluster, carol, home):
    page = show({"colour": "blue", "size": 1})
    edit_value(page, "colour")
    fill(page, value="red")
    expect(button(page, "Save")).to_be_enabled()
    carol.config_delete(f"{home}/colour")
    expect(page.get_by_role("alert")).to_contain_text("has deleted it meanwhile")
    expect(row(card(page, "Values"), "colour")).to_have_count(0)
    expect(field(page, "value")).to_have_value("red")
    button(page, "Save over it").click()
    expect(row(card(page, "Values"), "colour")).to_contain_text('"red"')


def test_a_conflict_names_the_colleague_and_is_saved_over(show, cluster, carol, user, home):
    page, path = show({"colour": "blue", "workers": 8}), f"{home}/workers"
    edit_value(page, "workers")
    fill(page, value="16", **{"-reason": "the sale"})
    expect(button(page, "Save")).to_be_enabled()
    theirs = carol.config_set(path, 12, reason="more load")
    alert = page.get_by_role("alert")
    # Bob's permit has no log.
    facts = ["Somebody"] if user == "bob" else ["carol", theirs.job_id, "more load"]
    for fact in [*facts, "8 → 12"]:
        expect(alert).to_contain_text(fact)
    expect(button(page, "Save")).to_be_disabled()
    expect(field(page, "value")).to_have_value("16")
    check_sizes(page, "editor-conflict")
    assert cluster.client.config_get(path) == 12
    button(page, "Save over it").click()
    expect(page.locator(".editor")).to_have_count(0)
    assert cluster.client.config_get(path) == 16


@pytest.mark.long
@pytest.mark.parametrize("user", ["dana"])
def test_a_change_just_before_save_is_not_overwritten(show, cluster, carol, home):
    page, path = show({"workers": 8}), f"{home}/workers"
    edit_value(page, "workers")
    fill(page, value="16")

    def change_first(route):
        sent = route.request.post_data
        if '["config_set"' in sent and '"base_revision"' in sent:
            carol.config_set(path, 12)
        route.continue_()

    page.route("**/rpc", change_first)
    button(page, "Save").click()
    expect(page.locator(".editor .answer")).to_contain_text("carol has changed it meanwhile")
    expect(page.get_by_role("alert")).to_have_count(1)
    page.unroute_all(behavior="ignoreErrors")
    assert cluster.client.config_get(path) == 12


@pytest.mark.parametrize(
    ("old", "new"),
    [
        pytest.param(100, "250", id="a number", marks=pytest.mark.long),
        pytest.param("old\n" * 12, "new\n" * 12, id="twelve lines"),
    ],
)
def test_a_phone_shows_edit_the_new_value_and_save(show, carol, home, old, new):
    page = show({"database": {"max_connections": old}})
    page.set_viewport_size(PHONE)
    expect(button(page, "Edit")).to_be_in_viewport(ratio=1)
    button(page, "Edit").click()
    fill(page, value=new)
    # A line may end within a pixel.
    expect(page.locator(".editor ins").first).to_be_in_viewport(ratio=0.95)
    expect(button(page, "Save")).to_be_in_viewport(ratio=1)
    expect(field(page, "value")).to_be_in_viewport(ratio=1)
    carol.config_set(f"{home}/database/max_connections", old * 2)
    fill(page, value=new * 2)
    expect(page.get_by_text("has changed it meanwhile")).to_be_in_viewport(ratio=1)
    expect(button(page, "Save over it")).to_be_in_viewport(ratio=1)
    check_sizes(page, f"editor-conflict-{type(old).__name__}")


@pytest.mark.long
@pytest.mark.parametrize("user", ["dana"])
def test_axe_finds_nothing_in_the_editor(show, carol, home, node_modules):
    page = show({"colour": "blue"})
    edit_value(page, "colour")
    fill(page, value="red")
    carol.config_set(f"{home}/colour", MARKUP, reason=MARKUP)
    expect(page.get_by_role("alert")).to_contain_text(
        re.compile(f"{re.escape(MARKUP)}.*" * 2, re.S)
    )
    assert not (found := findings(page, "editor", node_modules)), found


@pytest.mark.long
@pytest.mark.parametrize("user", ["admin"])
def test_no_secret_covers_only_the_paths_that_were_asked_about(show, cluster, home):
    page, password = show({"host": "db1"}), new_password()
    button(page, "Set a value").click()
    choose_type(page, "list or map")
    fill(page, path=f"{home}/db", value="{token: open-word}")
    button(page, "Preview").click()
    page.get_by_label("It is no secret").check()
    fill(page, value=f"{{token: open-word, password: {password}}}")
    job = preview_and_start(page)
    assert password not in json.dumps(recorded(cluster, job, home))
    assert cluster.client.config_get(f"{home}/db/token") == "open-word"
    assert revealed(cluster, f"{home}/db/password") == password


@pytest.mark.long
@pytest.mark.parametrize("user", ["admin"])
def test_run_again_keeps_the_secrets_of_a_map(show, cluster, home):
    page, path, word = show({"host": "db1"}), f"{home}/db", new_password()
    params = {"path": path, "value": {"extra": word}, "secrets": [f"{path}/extra"]}
    deferred = cluster.client.start(
        "config_set", params, not_before=datetime.now(UTC) + timedelta(hours=1)
    )
    cluster.client.call("job_cancel", [deferred])
    visit(page, f"jobs/{wait_for_record(cluster, deferred)}")
    button(page, "Run again").click()
    path = f"{home}/other"
    fill(page, path=path, value=f"{{extra: {word}}}")
    assert word not in json.dumps(recorded(cluster, preview_and_start(page), home))
    assert revealed(cluster, f"{path}/extra") == word


@pytest.mark.long
@pytest.mark.parametrize("user", ["admin"])
def test_start_does_nothing_if_the_form_changes_meanwhile(show, cluster, home):
    page = show({"host": "db1"})
    button(page, "Set a value").click()
    fill(page, path=f"{home}/host", value="db2")
    button(page, "Preview").click()
    button(page, "Start").evaluate(
        """(start) => {
            start.click();
            const typed = new Event("input", {bubbles: true});
            document.querySelector("#field-value").dispatchEvent(typed);
        }"""
    )
    expect(page.locator("#answer")).to_contain_text("nothing was started")
    assert cluster.client.config_get(f"{home}/host") == "db1"


@pytest.mark.parametrize("user", ["admin"])
@pytest.mark.parametrize("kind", [pytest.param("text", marks=pytest.mark.long), "secret"])
def test_what_is_typed_during_a_save_is_saved_by_the_next(show, cluster, home, kind):
    page, path = show({"host": "db1"}), f"{home}/host"
    edit_value(page, "host")
    page.get_by_label("Type").select_option(kind)
    fill(page, value="db2")
    expect(page.locator(".editor ins").first).to_contain_text("db2" if kind == "text" else "secret")
    button(page, "Save").evaluate(
        """async (save) => {
            const sending = new Promise((done) => {
                const original = window.fetch;
                window.fetch = (url, request) => {
                    if (String(request?.body).includes('"config_set"')) done();
                    return original(url, request);
                };
            });
            save.click();
            await sending;
            const input = document.querySelector("#field-value");
            input.value = "db3";
            input.dispatchEvent(new Event("input", {bubbles: true}));
        }"""
    )
    expect(page.get_by_role("alert")).to_contain_text("not what you have typed since")
    assert cluster.output("config_get", path=path, reveal=True) == "db2"
    button(page, "Save").click()
    expect(page.locator(".editor")).to_have_count(0)
    assert cluster.output("config_get", path=path, reveal=True) == "db3"
