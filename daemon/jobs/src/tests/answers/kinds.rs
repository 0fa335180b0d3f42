//! What the answers say about a thing of each kind: one that exists, one that was deleted, and one
//! that never was. `tests/system/forensics/things.py` has the kinds that only a daemon can make.

use super::site::Site;
use crate::find_job;
use crate::tests::cluster::run_now;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tiebeam_core::job::call_validation::check_params;

/// What a reader in a hurry takes in.
const FIRST_LINES: usize = 4;
const ALL_CLEARS: [&str; 4] =
    ["nothing happened", "nothing was changed", "had no outage", "no job changed"];
/// The sentences with these words come from a look at the present.
const OBSERVED: [&str; 4] =
    [", as probed at ", "problem now: power: ", "remembers no action", "The files of the template"];

/// A kind, a name, the job that makes the thing, and the job that deletes it. An action's child job
/// follows after ` > `. `Fate::fill` replaces the words in capitals.
const KINDS: [[&str; 4]; 18] = [
    [
        "path",
        "app/WORD-path",
        r#"config_set {"path": "NAME", "value": 1}"#,
        r#"config_delete {"path": "NAME"}"#,
    ],
    [
        "user",
        "WORD-user",
        r#"user_create {"username": "NAME", "userid": 500NUMBER, "group": "exausers"}"#,
        r#"user_delete {"username": "NAME"}"#,
    ],
    [
        "group",
        "WORD-group",
        r#"group_create {"groupname": "NAME", "groupid": 500NUMBER}"#,
        r#"group_delete {"groupname": "NAME"}"#,
    ],
    [
        "permit",
        "NUMBER",
        r#"permit_issue {"to": "holder", "may": ["config_get"], "paths": "app/WORD"}"#,
        r#"permit_revoke {"permit": NUMBER}"#,
    ],
    [
        "schedule",
        "WORD-schedule",
        r#"schedule_add {"name": "NAME", "cron": "0 3 29 2 *", "job": "node_list"}"#,
        r#"schedule_remove {"name": "NAME"}"#,
    ],
    [
        "template",
        "WORD-template",
        r#"template_set {"name": "NAME", "nodes": [11], "files": {"/etc/WORD": {"text": "a"}}}"#,
        r#"template_remove {"name": "NAME"}"#,
    ],
    [
        "feed",
        "WORD-feed",
        r#"feed_set {"name": "NAME", "as": "lines", "to": "file"}"#,
        r#"feed_remove {"name": "NAME"}"#,
    ],
    [
        "credential",
        "WORD-credential",
        r#"credential_set {"name": "NAME", "user": "ops", "secret": "of-the-credential"}"#,
        r#"credential_remove {"name": "NAME"}"#,
    ],
    [
        "profile",
        "WORD-profile",
        r#"device_define {"what": "profile", "name": "NAME", "as": {"up_s": 5}}"#,
        r#"device_undefine {"what": "profile", "name": "NAME"}"#,
    ],
    [
        "program",
        "WORD-program",
        r#"device_define {"what": "program", "name": "NAME", "as": {"argv": ["/bin/true"]}}"#,
        r#"device_undefine {"what": "program", "name": "NAME"}"#,
    ],
    [
        "device",
        "WORD-device",
        r#"device_set {"devices": "NAME", "bmc": {"address": "WORD.example"}}"#,
        r#"device_remove {"devices": "NAME"}"#,
    ],
    [
        "vcenter",
        "WORD-vcenter",
        r#"vcenter_set {"name": "NAME", "address": "NAME.example", "credential": "bmc"}"#,
        r#"vcenter_remove {"name": "NAME"}"#,
    ],
    [
        "volume",
        "WORD-volume",
        r#"st_volume_create {"name": "NAME", "type": "data", "disk": "disk1", "size": "1 GiB",
            "redundancy": 1, "nodes": [11]} > st_volume_set {"vname": "NAME", "entry": {
            "id": NUMBER, "disk": "disk1", "size": "1 GiB", "redundancy": 1, "nodes": [11],
            "owner": [500, 500]}}"#,
        r#"st_volume_delete {"vname": "NAME"} > st_volume_set {"vname": "NAME"}"#,
    ],
    [
        "database",
        "WORD-database",
        r#"db_create {"db_name": "NAME", "data_volume_name": "WORD-volume", "nodes": [11],
            "mem_size": "64 MiB", "num_active_nodes": 1, "auto_start": false} > db_set {
            "db_name": "NAME", "id": "dNUMBER", "ports": [543NUMBER], "create": {"id": "dNUMBER",
            "version": 17, "volume": "WORD-volume", "memory": "64 MiB", "running": false,
            "active": [11], "owner": [500, 500]}}"#,
        r#"db_delete {"db_name": "NAME"} > db_set {"db_name": "NAME", "id": "dNUMBER",
            "remove": true}"#,
    ],
    [
        "remote_volume",
        "WORD-remote-volume",
        r#"remote_volume_add {"remote_volume_name": "NAME", "vol_type": "file",
            "url": "file:///depot/WORD"}"#,
        r#"remote_volume_remove {"remote_volume_name": "NAME"}"#,
    ],
    [
        "file",
        "models/v1/WORD-file",
        r#"file_put {"path": "NAME", "content": "WORD"}"#,
        r#"file_delete {"path": "NAME"}"#,
    ],
    [
        "schema",
        "app/WORD-schema",
        r#"config_schema_set {"path": "NAME", "schema": {"type": "integer"}}"#,
        r#"config_schema_set {"path": "NAME", "schema": null}"#,
    ],
    [
        "setting",
        "jobs.SETTING",
        r#"general_settings {"changes": {"jobs": {"SETTING": 777}}}"#,
        r#"general_settings {"changes": {"jobs": {"SETTING": null}}}"#,
    ],
];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fate {
    Kept,
    Gone,
    Never,
}

impl Fate {
    fn fill(self, text: &str) -> String {
        let (word, number, setting) = match self {
            Fate::Kept => ("kept", "1", "deadline_s"),
            Fate::Gone => ("gone", "2", "commit_wait_ms"),
            Fate::Never => ("never", "99999", "never"),
        };
        text.replace("WORD", word).replace("NUMBER", number).replace("SETTING", setting)
    }
}

/// Alice has made two things of each kind, and Bob has deleted one.
struct Things {
    site: Site,
    /// The user, job and reason of each thing's last change.
    facts: BTreeMap<(&'static str, Fate), [String; 3]>,
}

impl Things {
    fn new() -> Things {
        let mut site = Site::new();
        super::set_up(&mut site, "users").unwrap();
        for command in [
            r#"admin: user_create {"username": "holder", "userid": 1005, "group": "exausers"}"#,
            r#"admin: bucket_add {"bucket_name": "models", "public": true}"#,
            r#"admin: credential_set {"name": "bmc", "user": "ops", "secret": "of-the-bmc"}"#,
        ] {
            site.execute(command);
        }
        let mut things = Things { site, facts: BTreeMap::new() };
        for fate in [Fate::Kept, Fate::Gone] {
            for [kind, name, make, _] in KINDS {
                things.change("alice", (kind, fate), &make.replace("NAME", name));
                if kind == "template" {
                    let options = r#"{"triggers": ["$last"], "results": {"changed": "11"}}"#;
                    let rollout = format!(r#"root: template_apply {{"name": "{name}"}} {options}"#);
                    things.site.execute(&fate.fill(&rollout));
                }
            }
        }
        for [kind, name, _, delete] in KINDS.into_iter().rev() {
            things.change("bob", (kind, Fate::Gone), &delete.replace("NAME", name));
        }
        things
    }

    fn change(&mut self, user: &str, (kind, fate): (&'static str, Fate), call: &str) {
        let call = fate.fill(call);
        let reason = format!("order {}", 7000 + self.site.cluster.state.last_job);
        let (parent, child) =
            call.split_once(" > ").map_or((&*call, None), |(parent, child)| (parent, Some(child)));
        let options = json!({"reason": reason, "label": "change", "running": child.is_some()});
        self.site.execute(&format!("{user}: {parent} {options}"));
        if let Some(child) = child {
            self.site.execute(&format!(r#"{user}: {child} {{"parent": "$change"}}"#));
            self.site.execute("end $change");
        }
        let job = self.site.labels["$change"].clone();
        self.facts.insert((kind, fate), [user.to_owned(), job, reason]);
    }

    fn ask(&self, user: &str, params: &Value) -> Result<Value, String> {
        let job = find_job("what_happened").unwrap();
        let params = check_params(&job.declaration, params.as_object().unwrap()).unwrap();
        run_now((job.run)(self.site.new_run(user, params, None))).map_err(|it| it.to_string())
    }

    fn sentences(&self, params: &Value) -> Vec<String> {
        let answer = self.ask("admin", params).unwrap_or_else(|why| panic!("{params}: {why}"));
        serde_json::from_value(answer["answers"].clone()).unwrap()
    }

    /// All that Eve gets, be it an answer or a refusal.
    fn reply_without_name(&self, prefix: &str, name: &str) -> String {
        let reply = match self.ask("eve", &json!({"about": format!("{prefix}{name}")})) {
            Ok(it) => json!([it["answers"], it["rows"], it["left_out"]]).to_string(),
            Err(refusal) => refusal,
        };
        reply.replace(name, "NAME")
    }

    #[track_caller]
    fn assert_names_last_change(&self, text: &str, thing: (&'static str, Fate)) {
        for fact in &self.facts[&thing] {
            assert!(names(text, fact), "{}: no {fact} in:\n{text}", thing.0);
        }
    }
}

/// The kind, fate and name of each thing with one of these fates.
fn each(fates: &[Fate]) -> impl Iterator<Item = (&'static str, Fate, String)> {
    KINDS
        .iter()
        .flat_map(move |row| fates.iter().map(move |fate| (row[0], *fate, fate.fill(row[1]))))
}

/// The job 11.4 is not in 11.40.
fn names(text: &str, fact: &str) -> bool {
    let (text, fact) = (text.to_lowercase(), fact.to_lowercase());
    text.split(&fact).skip(1).any(|rest| !rest.starts_with(|it: char| it.is_ascii_digit()))
}

fn first(sentences: &[String], count: usize) -> String {
    sentences[..count.min(sentences.len())].join("\n")
}

#[test]
fn the_first_sentence_says_who_made_or_deleted_a_thing_and_why() {
    let things = Things::new();
    for (kind, fate, name) in each(&[Fate::Kept, Fate::Gone]) {
        let mut sentences = things.sentences(&json!({"about": format!("{kind}:{name}")}));
        sentences.retain(|it| !OBSERVED.iter().any(|words| it.contains(words)));
        // A template's rollout comes before the change that started it, and a volume's database
        // before the volume's creation.
        let count = match (fate, kind) {
            (Fate::Kept, "template") => 2,
            (Fate::Kept, "volume") => FIRST_LINES,
            _ => 1,
        };
        let text = first(&sentences, count);
        things.assert_names_last_change(&text, (kind, fate));
        assert!(text.contains("2027-01-15T"), "no time in: {text}");
        let is_gone =
            ["deleted", "removed", "revoked", "default"].iter().any(|it| names(&text, it));
        assert_eq!(is_gone, fate == Fate::Gone, "{text}");
    }
}

#[test]
fn a_bare_name_is_enough() {
    let things = Things::new();
    for (kind, fate, name) in each(&[Fate::Kept, Fate::Gone]) {
        let text = first(&things.sentences(&json!({"about": name})), FIRST_LINES);
        // The name of a schema is a path, and keeps that meaning.
        if kind == "schema" {
            let [_, job, _] = &things.facts[&(kind, fate)];
            assert!(names(&text, &format!("schema:{name}")) || names(&text, job), "{text}");
        } else {
            things.assert_names_last_change(&text, (kind, fate));
        }
    }
}

#[test]
fn the_state_is_named_if_it_is_older_than_the_period() {
    let things = Things::new();
    for (kind, fate, name) in each(&[Fate::Gone]) {
        let params = json!({"about": format!("{kind}:{name}"), "since": things.site.observed.now});
        things.assert_names_last_change(&first(&things.sentences(&params), 1), (kind, fate));
    }
}

#[test]
fn a_name_that_never_existed_gets_no_all_clear() {
    let things = Things::new();
    for (kind, _, name) in each(&[Fate::Never]) {
        let answer = things.ask("admin", &json!({"about": format!("{kind}:{name}")})).unwrap();
        let sentences = &answer["answers"];
        assert!(sentences[0].as_str().unwrap().contains("No record"), "{answer}");
        assert!(!ALL_CLEARS.iter().any(|it| names(&sentences.to_string(), it)), "{answer}");
        let rows = answer["rows"].as_array().unwrap();
        let jobs = Vec::from_iter(rows.iter().map(|row| row["what"].as_str().unwrap()));
        // The rows of a file include the jobs of its bucket.
        assert_eq!(jobs, Vec::from_iter((kind == "file").then_some("bucket_add")), "{answer}");
    }
}

#[test]
fn a_stranger_cannot_tell_a_thing_from_none() {
    let things = Things::new();
    for [kind, name, ..] in KINDS {
        for prefix in [format!("{kind}:"), String::new()] {
            let of_none = things.reply_without_name(&prefix, &Fate::Never.fill(name));
            for fate in [Fate::Kept, Fate::Gone] {
                let text = things.reply_without_name(&prefix, &fate.fill(name));
                assert!(!things.facts[&(kind, fate)].iter().any(|it| names(&text, it)), "{text}");
                // Every user may list the present databases.
                if kind != "database" || fate == Fate::Gone {
                    assert_eq!(text, of_none, "{prefix}{}", fate.fill(name));
                }
            }
        }
    }
}
