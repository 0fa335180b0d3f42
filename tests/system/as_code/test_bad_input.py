"""Wrong definitions, and right ones in the forms in which people save them."""

import codecs
import json
import re

import pytest
import yaml

from as_code.pipeline import DIFFERS, MARKER, RARELY, secret

STORED = {
    "groups": {"web": {"groupid": 2101}},
    "users": {"deploy": {"userid": 3100, "group": "web"}},
    "schemas": {"app/web": {"properties": {"port": {"type": "integer"}, "key": {"secret": True}}}},
    "values": {"app/web": {"port": 80}},
    "profiles": {"r750": {"up_s": 60}},
    "devices": {"n1": {"profile": "r750"}},
}
# Each wrong file stands beside this one, whose change must not be made either.
GOOD = "values:\n  app/good: 1\n"
PERMIT = "{to: deploy, may: [config_get], paths: [app/web]}"
JOB = f"cron: '{RARELY}', job"

# A file's text, and the beginning of the error after the file's name.
REFUSED = {
    "unknown section": ("# ours\nuser:\n  a: {}", "2: user: .*users"),
    "null section": ("# ours\nusers:", "2: users: "),
    "list for a section": ("users: [a]", "1: users: "),
    "map of permits": ("permits: {}", "1: permits: "),
    "null entry": ("devices:\n  n1:", "2: devices/n1: "),
    "unknown field": ("users:\n  a: {userid: 9, group: web, shel: x}", "2: users/a: .*shel"),
    "missing field": ("users:\n  a: {}", "2: users/a: .*group"),
    "unknown field of a device": ("devices:\n  n2: {bmc: {adress: x}}", "2: devices/n2: .*adress"),
    "unknown field of a profile": ("profiles:\n  p: {lables: {}}", "2: profiles/p: .*lables"),
    "unknown setting": ("settings:\n  jobs: {deadline: 5}", "2: settings/jobs: .*deadline"),
    "unknown job": (f"schedules:\n  s: {{{JOB}: device_lst}}", "2: schedules/s: .*device_list"),
    "unknown parameter": (
        f"schedules:\n  s: {{{JOB}: device_list, params: {{bye: {MARKER}}}}}",
        "2: schedules/s: .*bye",
    ),
    "wrong cron": ("schedules:\n  s: {cron: daily, job: device_list}", "2: schedules/s: "),
    "permit that expires": (f"permits:\n- {PERMIT[:-1]}, ttl_s: 5}}", "2: permits/1: .*ttl_s"),
    "entry in two files": ("values:\n  app/good: 2", "2: app/good: .*twice.*a.yaml:2"),
    "entry twice in a file": ("devices:\n  n1: {}\n  n1: {}", " line 3.*n1"),
    "section twice in a file": ("devices: {}\ndevices: {}", " line 2.*devices"),
    "device in two ranges": ("devices:\n  n[1-3]: {}\n  n[3-4]: {}", r"3: devices/n\[3-4\]: .*n3"),
    "selector for a device": ("devices:\n  rack=r1: {}", "2: devices/rack=r1: "),
    "permit twice": (f"permits:\n- {PERMIT}\n- {PERMIT}", "3: permits/2: .*twice"),
    "overlapping paths": ("values:\n  app/good/port: 1", "2: app/good/port: .*app/good"),
    "slash at a path's end": ("values:\n  app/x/: 1", "2: app/x/: "),
    "path outside app": ("values:\n  users/deploy/group: exaadm", "2: users/deploy/group: "),
    "schema outside app": ("schemas:\n  users: {}", "2: schemas/users: "),
    "empty file": ("", " .*empty"),
    "only comments": ("---\n# later\n", " .*empty"),
    "empty map": ("{}", " .*empty"),
    "password": (
        f"users:\n  a: {{userid: 9, group: web, password: {MARKER}}}",
        "2: users/a: .*password",
    ),
    "clear value": (f"values:\n  app/web: {{key: {MARKER}}}", "2: app/web: .*key.*clear"),
    "clear value by a new schema": (
        f"schemas:\n  app/db: {{secret: true}}\nvalues:\n  app/db: {MARKER}",
        "4: app/db: .*clear",
    ),
    "clear credential": (
        f"credentials:\n  c: {{user: u, secret: {MARKER}}}",
        "2: credentials/c: .*clear",
    ),
    "clear feed": (f"feeds:\n  f: {{to: 'https://x.invalid/{MARKER}'}}", "2: feeds/f: .*clear"),
    "clear parameter": (
        f"schedules:\n  s: {{{JOB}: command_run, params: {{argv: [/bin/x], stdin: {MARKER}}}}}",
        "2: schedules/s: .*stdin.*clear",
    ),
    "reference in an open value": ("values:\n  app/x: {$secret: x}", "2: app/x: .*no secret"),
    "reference in a list": ("values:\n  app/x: [{$secret: x}]", r"2: app/x: .*\$secret"),
    "reference in a label": ("devices:\n  d: {labels: {a: {$secret: x}}}", "2: devices/d: "),
    "source elsewhere": (
        "templates:\n  t: {files: {/etc/t: {source: ../../password}}}",
        "2: templates/t: .*below",
    ),
    "missing source": (
        "templates:\n  t: {files: {/etc/t: {source: t.j2}}}",
        "2: templates/t: .*t.j2",
    ),
}

FAILED = {
    "another cluster": ("# ours\ncluster: prod", '2: cluster: .*"prod".*"test"'),
    "missing secret": ("values:\n  app/web: {key: {$secret: k}}", '2: app/web: .*"k"'),
    "missing credential": (
        "credentials:\n  c: {user: u, secret: {$secret: k}}",
        '2: credentials/c: .*"k"',
    ),
    "missing feed": ("feeds:\n  f: {to: {$secret: k}}", '2: feeds/f: .*"k"'),
    "value against a schema": ("values:\n  app/web: {port: http}", "2: app/web/port: .*type"),
    "schema against a value": ("schemas:\n  app/web: {type: string}", "2: app/web: .*type"),
    "no such group": ("users:\n  a: {userid: 9001, group: wbe}", "2: users/a: .*wbe"),
    "no such profile": ("devices:\n  n[2-3]: {profile: r751}", "2: devices/n2: .*r751"),
    "no such credential": ("profiles:\n  p: {bmc: {credential: c}}", "2: profiles/p: "),
    "no such holder": (f"permits:\n- {PERMIT.replace('deploy', 'bob')}", "2: permits/1: `to`"),
    "taken userid": ("users:\n  a: {userid: 3100, group: web}", "2: users/a: .*3100"),
    "changed userid": ("users:\n  deploy: {userid: 3101, group: web}", "2: users/deploy: .*3100"),
    "built-in group": ("groups:\n  exaadm: {groupid: 9}", "2: groups/exaadm: .*built in"),
    "wrong template": ("templates:\n  t: {files: {/etc/t: {text: '{{'}}}", "2: templates/t: "),
}

FAILED_PRUNES = {
    "the caller": ("users: {}", "1: users/admin: .*own rights"),
    "a group in use": ("groups: {}", "users/deploy/group: "),
    "a profile in use": ("profiles: {}", "devices/n1: .*r750"),
}


@pytest.fixture(scope="module")
def pipeline(shared_pipeline):
    shared_pipeline.apply(STORED)
    return shared_pipeline


def assert_error(said, pattern):
    assert re.search(rf"prod/b\.yaml:{pattern}", said, re.S), said


@pytest.mark.parametrize("case", REFUSED)
def test_a_wrong_shape_or_secret_is_refused_without_a_record(pipeline, case):
    text, pattern = REFUSED[case]
    pipeline.write({"a.yaml": GOOD, "b.yaml": text})
    with pipeline.leaves_no_record():
        assert_error(pipeline.apply(None, "--prune", status=2), pattern)
        assert_error(pipeline.diff(status=2), pattern)


@pytest.mark.parametrize("case", FAILED)
def test_a_definition_that_does_not_fit_the_cluster_fails(pipeline, case):
    text, pattern = FAILED[case]
    pipeline.write({"a.yaml": GOOD, "b.yaml": text})
    with pipeline.changes_nothing():
        assert_error(pipeline.apply(status=1), pattern)
        assert_error(pipeline.diff(status=DIFFERS if case.startswith("missing") else 1), pattern)


@pytest.mark.parametrize("case", FAILED_PRUNES)
def test_a_prune_of_what_is_needed_fails(pipeline, case):
    text, pattern = FAILED_PRUNES[case]
    pipeline.write({"a.yaml": GOOD, "b.yaml": text})
    with pipeline.changes_nothing():
        for call in (pipeline.apply, pipeline.diff):
            said = call(None, "--prune", status=1)
            assert re.search(pattern, said), said


def test_an_empty_a_misnamed_or_a_huge_definition_prunes_nothing(pipeline):
    huge = {"values": {f"app/v{at}": "x" * 60_000 for at in range(140)}, "devices": {}}
    cases = [
        ({"README": "later"}, "no *.yaml"),
        ({"a.yaml": "cluster: test"}, "no section"),
        ({"a.yaml": "devices: {}", "b.ymal": "devices: {n1: {}}"}, "b.ymal"),
        ({"a.yaml": "devices: {}", "b.yaml.txt": "devices: {n1: {}}"}, "b.yaml.txt"),
        ({"a.yaml": json.dumps(huge)}, "8 MiB"),
    ]
    with pipeline.leaves_no_record():
        for files, cause in cases:
            pipeline.write(files)
            assert cause in pipeline.apply(None, "--prune", status=2)
        assert "empty" in pipeline.run("cluster", "apply", "-", "--prune", "--yes", status=2)
        assert "prdo" in pipeline.run("cluster", "apply", "prdo", "--prune", "--yes", status=2)


def test_a_source_must_not_be_a_link_out_of_the_folder(pipeline):
    pipeline.write({"a.yaml": "templates: {t: {files: {/etc/t: {source: t.j2}}}}"})
    (pipeline.folder / "outside").write_text(MARKER)
    (pipeline.folder / "prod/t.j2").symlink_to("../outside")
    assert "below" in pipeline.diff(status=2)


@pytest.mark.parametrize("text", ["k: {0}: x", "k: [{0}", "k: !{0}", "k: *{0}", "{0}", "k: '{0}"])
def test_an_error_in_the_file_of_secrets_quotes_no_secret(pipeline, text):
    definition = {"values": {"app/web": {"key": secret("k")}}}
    pipeline.apply(definition, secrets=text.format(MARKER), status=2)


def test_a_secret_under_a_misspelt_path_reaches_no_record(pipeline):
    pipeline.apply({"values": {"app/mail": {"port": 25}}})
    schema = {"required": ["link"], "properties": {"link": {"secret": True}}}
    with pipeline.changes_nothing():
        definition = {"schemas": {"app/mail": schema}, "values": {"app/mial": {"link": MARKER}}}
        assert "link" in pipeline.apply(definition, status=1)
    assert pipeline.files_with_marker() == []


def test_a_secret_under_a_misspelt_key_or_in_a_stray_file_reaches_no_record(pipeline):
    schema = {"properties": {"key": {"secret": True}}, "additionalProperties": False}
    with pipeline.changes_nothing():
        definition = {"schemas": {"app/db": schema}, "values": {"app/db": {"kee": MARKER}}}
        assert "app/db: " in pipeline.apply(definition, status=1)
        pipeline.write({"a.yaml": GOOD, "secrets.yaml": f"env: {{KEY: {MARKER}}}"})
        assert "secrets.yaml:1" in pipeline.apply(status=2)
    assert pipeline.files_with_marker() == []


CLEAN = """\
values:
  app/shop: {city: Zürich, port: 8080}
devices:
  m1:
    labels: {rack: r1}
  m2:
    labels: {rack: r1}
templates:
  motd:
    auto: false
    files:
      /etc/m:
        mode: "0644"
        text: |
          one
          two
"""
LABELS = "\n    labels: {rack: r1}"
FORMS = {
    "BOM": codecs.BOM_UTF8 + CLEAN.encode(),
    "CRLF": CLEAN.replace("\n", "\r\n"),
    "UTF-16 of PowerShell": codecs.BOM_UTF16_LE + CLEAN.replace("\n", "\r\n").encode("utf-16-le"),
    "UTF-16, big-endian": codecs.BOM_UTF16_BE + CLEAN.encode("utf-16-be"),
    "marks of a document": f"# ours\n---\n{CLEAN}...\n",
    "JSON": json.dumps(yaml.safe_load(CLEAN)),
    "JSON with tabs": json.dumps(yaml.safe_load(CLEAN), indent="\t"),
    "alias": CLEAN.replace(f"m2:{LABELS}", "m2: *m").replace("m1:", "m1: &m"),
    "merge key": CLEAN.replace(f"m2:{LABELS}", "m2: {<<: *m}").replace("m1:", "m1: &m"),
    "range": CLEAN.replace(f"m1:{LABELS}\n  m2:", "m[1-2]:"),
    "mode without quotes": CLEAN.replace('"0644"', "0644"),
}
UNREADABLE = {
    "tabs": (CLEAN.replace("\n  m1", "\n\tm1"), "line 4.*tab"),
    "two documents": (CLEAN.replace("devices:", "---\ndevices:"), "line [34].*document"),
    "Windows-1252": (CLEAN.encode("cp1252"), "line 2.*UTF-8"),
    "conflict of a merge": (CLEAN.replace("devices:", "<<<<<<< HEAD\ndevices:"), "line [34]"),
    "fence of Markdown": (f"```yaml\n{CLEAN}```\n", "line 1.*(Markdown|```)"),
    "no-break space": (CLEAN.replace("auto: ", "auto:\u00a0"), "line 1[01].*no-break space"),
    "unknown alias": (CLEAN.replace(f"m2:{LABELS}", "m2: *m"), "line 6"),
    "cut off": (CLEAN[: CLEAN.index(", port")], "line [23]"),
}


@pytest.mark.parametrize("form", FORMS)
def test_another_form_of_a_file_gives_the_same_changes(pipeline, form):
    assert FORMS[form] != CLEAN
    assert pipeline.diff(FORMS[form], status=DIFFERS) == pipeline.diff(CLEAN, status=DIFFERS)


@pytest.mark.parametrize("form", UNREADABLE)
def test_an_unreadable_form_names_its_line(pipeline, form):
    content, pattern = UNREADABLE[form]
    pipeline.write({"b.yaml": content})
    assert_error(pipeline.diff(status=2), f" {pattern}")


def test_several_files_and_a_source_give_the_same_changes(pipeline):
    clean = pipeline.diff(CLEAN, status=DIFFERS)
    first, rest = CLEAN.split("  m2:")
    rest = rest[: rest.index("text: |")] + "source: texts/m.j2\n"
    files = {"a.yaml": first, "b.YML": f"devices:\n  m2:{rest}", "texts/m.j2": "one\ntwo\n"}
    pipeline.write(files | {"README.md": "ours", ".#a.yaml": "of an editor"})
    assert pipeline.diff(status=DIFFERS) == clean
    assert pipeline.run("cluster", "diff", "-", stdin=CLEAN, status=DIFFERS) == clean


def test_words_that_yaml_would_convert_keep_their_spelling_in_fields_of_text(pipeline):
    text = """\
devices:
  010: {labels: {rack: 010, country: no, bios: 1.10}, groups: [007]}
programs:
  p: {argv: [/bin/chmod, 0644, no], on: device}
"""
    said = pipeline.diff(text, status=DIFFERS)
    for spelt in ("devices/010", '"010"', '"country":"no"', '"1.10"', '"007"', '"0644","no"'):
        assert spelt in said


def test_a_value_means_what_it_means_to_pyyaml_or_is_refused(pipeline):
    said = pipeline.diff("values:\n  app/v: [644, no, 1.0, 1e3]", status=DIFFERS)
    assert '+ app/v: [644,false,1.0,"1e3"]' in said and "warning" not in said
    said = pipeline.diff("values:\n  app/v: [0644]\n  app/w: 1.10", status=2)
    assert re.search(r"prod/a\.yaml.*line 2 \(app/v\), line 3 \(app/w\)", said), said


def test_a_secret_keeps_its_spelling(pipeline):
    for word in ("0123", "no", "1.10"):
        pipeline.apply({"values": {"app/web/key": secret("k")}}, secrets=f"k: {word}\r\n")
        assert pipeline.get("app/web/key", reveal=True) == word
    pipeline.apply(STORED)
