use crate::{Dialect, check, render};
use serde_json::{Value, json};

/// The first line has the variables. Each other line has a text, and what the module `template` of
/// ansible-core 2.19.15 wrote for it, or null for an error.
const ANSIBLE: &str = include_str!("tests/ansible.jsonl");

/// Further lines of that form, which only the second edition renders alike.
const EDITION_2: &str = include_str!("tests/ansible_edition_2.jsonl");

fn values() -> Value {
    serde_json::from_str(ANSIBLE.lines().next().unwrap()).unwrap()
}

fn cases() -> impl Iterator<Item = (String, Option<String>)> {
    ANSIBLE.lines().skip(1).map(|line| serde_json::from_str(line).unwrap())
}

fn text_of(text: &str, dialect: Dialect) -> Result<String, String> {
    render(text, &values(), dialect).map(|rendered| rendered.text)
}

#[test]
fn texts_render_as_in_ansible() {
    let second = cases().chain(EDITION_2.lines().map(|line| serde_json::from_str(line).unwrap()));
    let all =
        cases().map(|it| (it, Dialect::Strict)).chain(second.map(|it| (it, Dialect::Strict2)));
    let wrong = all.filter_map(|((text, expected), dialect)| {
        let found = text_of(&text, dialect);
        (found.as_ref().ok() != expected.as_ref())
            .then(|| format!("{text}\n  {found:?}\n  {expected:?}\n"))
    });
    let wrong = String::from_iter(wrong);
    assert!(wrong.is_empty(), "{wrong}");
}

#[test]
fn the_differences_that_the_manual_lists_stay() {
    for (text, expected) in [
        ("{{ {'b': 1, 'a': 2} }} {{ none }}\r\n", "{'a': 2, 'b': 1} None\r\n"),
        ("{{ 'a\n' | indent }}{% if true %}b{% endif %}\n", "ab"),
        ("{% raw %}\na{% endraw %}", "a"),
        (
            "{{ (1, 'a') }} {{ 0.00001 }} {{ 'ü' | tojson }} {{ '/' | e }}",
            "(1, 'a') 0.00001 \"ü\" &#x2f;",
        ),
        ("{{ absent is string }}{% for x in none %}a{% endfor %}", "False"),
        ("{{ hosts | selectattr('ip', 'eq', '10.0.0.1') | length }}", "1"),
    ] {
        for dialect in [Dialect::Plain, Dialect::Strict] {
            assert_eq!(text_of(text, dialect).as_deref(), Ok(expected));
        }
    }
}

#[test]
fn the_second_edition_keeps_the_newline_after_a_lone_value_and_can_be_lenient() {
    assert_eq!(text_of("{{ ports }}\n", Dialect::Strict2).unwrap(), "[80, 443]\n");
    let lenient = render("{{ none }}{{ absent | tojson }}", &values(), Dialect::Lenient2).unwrap();
    assert_eq!((&*lenient.text, lenient.warning.is_some()), ("null", true));
    assert!(text_of("{{ absent }}", Dialect::Lenient2).is_err());
}

#[test]
fn an_error_names_its_cause_and_no_value() {
    let values = json!({"app": {"key": "`hunter2` is undefined", "map": {}}});
    for (text, expected) in [
        ("a\n{{ app.map.absent.b }}", "line 2: undefined value `app.map.absent.b`"),
        ("{{ app.map[app.key] | tojson }}", "line 1: undefined value `app.map[app.key]`"),
        ("{% block a %}\n{{ [absent] }}{% endblock %}", "line 2: undefined value `absent`"),
        ("#jinja2: trim_blocks: False\n{{ app.key | uper }}", "line 2: unknown filter at `uper`"),
        ("#jinja2: trim: False\n", "line 1: the option `trim` is not supported"),
        ("{{ app.key is evn }}", "line 1: unknown test at `evn`"),
        ("{{ app.key.zfill(2) }}", "line 1: unknown method at `.zfill(2)`"),
        ("{{ app.key | int }}", "line 1: invalid operation at `int`"),
        ("{{ app.key | bool }}", "line 1: invalid operation at `bool`: give yes"),
        ("{{ lookup(app.key) }}", "line 1: unknown function at `lookup(app.key)`"),
        ("{{ 'a' | comment(**{app.key: 1}) }}", "line 1: too many arguments"),
    ] {
        let error = render(text, &values, Dialect::Strict).unwrap_err();
        assert!(error.starts_with(expected) && !error.contains("hunter2"), "{text}: {error}");
    }
}

#[test]
fn an_older_template_keeps_its_bytes_with_a_warning() {
    for text in [
        "{{ absent | tojson }}",
        "{{ hosts | map(attribute='ip') | join(',') }}",
        "{{ [absent] }}",
        "{{ name > 9 }}",
        "{{ 'enabled' | bool }}",
        "#jinja2: other: 1\na",
    ] {
        let rendered = render(text, &values(), Dialect::Lenient).unwrap();
        assert_eq!(Ok(rendered.text), text_of(text, Dialect::Plain));
        assert_eq!(rendered.warning, Some(text_of(text, Dialect::Strict).unwrap_err()));
    }
}

#[test]
fn the_plain_dialect_renders_as_older_nodes_do() {
    for (text, expected) in [
        ("{{ 'off' | bool }}", Some("True")),
        ("{% for n in ports %}{{ loop.nextitem | d('-') }}{% endfor %}", Some("--")),
        ("#jinja2: trim_blocks: False\n", Some("#jinja2: trim_blocks: False\n")),
        ("{{ absent.a | default(1) }}", None),
        ("{{ name | urlencode }}", None),
    ] {
        assert_eq!(text_of(text, Dialect::Plain).ok().as_deref(), expected, "{text}");
    }
    assert!(check("{% block a %}{% endblock %}", Dialect::Plain).is_err());
}

#[test]
fn the_check_finds_unknown_names() {
    for (text, _) in cases() {
        assert_eq!(check(&text, Dialect::Strict), Ok(Vec::new()), "{text}");
    }
    let warnings = check("{{ a | x.uper }}\n{{ a is not evn }}", Dialect::Strict).unwrap();
    assert_eq!(warnings, ["line 1: unknown filter `x.uper`", "line 2: unknown test `evn`"]);
    assert!(check("{% include 'a' %}", Dialect::Strict).unwrap_err().contains("`include`"));
}

mod costly {
    use super::*;

    #[test]
    fn a_text_with_too_many_instructions_names_the_limit() {
        let text = "{% for a in range(9999) %}{% for b in range(9999) %}{% endfor %}{% endfor %}";
        assert!(text_of(text, Dialect::Strict).unwrap_err().contains("20 million"));
    }
}

#[test]
fn the_syntax_of_consul_template_is_named() {
    for (text, is_go) in [
        ("{{ key \"shop/port\" }}", true),
        ("{{getv \"/shop/port\"}}", true),
        ("{{- range service \"web\" }}{{ .Address }}{{ end }}", true),
        ("{{ with secret \"kv/shop\" }}", true),
        ("{{ .Values.port }}", true),
        ("{{ app.shop.port | }}", false),
        ("{{ a b }}", false),
    ] {
        let why = crate::check(&format!("a\n{text}\n"), crate::Dialect::Plain).unwrap_err();
        assert!(why.starts_with("line 2: "), "{why}");
        assert_eq!(why.contains("Jinja: write `{{ app.shop.port }}`"), is_go, "{text}: {why}");
    }
}
