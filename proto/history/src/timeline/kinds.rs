//! The kinds of things that `what_happened` can be asked about. A feature adds one row to [`ALL`].

use super::query::{HistoryTimelineReport, TimelineQuery};
use super::record::{Record, name_in};
use super::source::TimelineError;
use super::subject::Subject;
use super::{
    config_path_timeline, file_timeline, job_timeline, lock_timeline, named_timeline,
    node_timeline, server_timeline, template_timeline, user_timeline,
};
use serde_json::Value;
use tiebeam_proto::path::covers;
use tiebeam_proto::timeline::Seen;

/// A field of an entry, and the state that its value means, if that is worth a sentence.
/// The state begins with a past tense, such as `paused`.
type Condition = (&'static str, fn(&Value) -> Option<String>);

pub struct Kind {
    /// The `KIND` of `KIND:NAME`.
    pub name: &'static str,
    /// The path below which the configuration has its entries. Empty if it has none.
    pub section: &'static str,
    /// The beginning of the names of the jobs whose parameter `name` means this kind.
    pub(super) jobs: Option<&'static str>,
    /// The parameters of any job, and the fields of any entry, that refer to this kind.
    pub(super) keys: &'static [&'static str],
    /// The field of an entry whose keys are further names for it.
    pub(super) aliases: Option<&'static str>,
    /// The jobs that make and end a thing outside the configuration, each with its participle.
    pub(super) lifecycle: &'static [(&'static str, &'static str)],
    /// The records that concern it, beside those that refer to it or change its entry.
    pub(super) concerns: fn(&Record, &str) -> bool,
    /// The paths that an entry depends on, beside those that it refers to.
    pub(super) uses: fn(&Value) -> Vec<String>,
    pub(super) conditions: &'static [Condition],
    pub(super) report:
        fn(&TimelineQuery<'_>, &Subject) -> Result<HistoryTimelineReport, TimelineError>,
}

const fn kind(name: &'static str, section: &'static str) -> Kind {
    Kind {
        name,
        section,
        jobs: None,
        keys: &[],
        aliases: None,
        lifecycle: &[],
        concerns: |_, _| false,
        uses: |_| Vec::new(),
        conditions: &[],
        report: named_timeline::build,
    }
}

/// The job that issues and revokes many permits at once.
pub(super) const APPLY: &str = "cluster_apply";

/// A database's schedules are named `db:DATABASE:NAME`.
pub(super) const BACKUP_PREFIX: &str = "db:";

/// The sections that have no named entries. Their subjects are paths.
pub const PLAIN_SECTIONS: [&str; 4] = ["app", "cluster", "sign_on", "ssl"];

/// Among namesakes, the first kind gets a bare name.
pub static ALL: &[&Kind] = &[
    &PATH,
    &JOB,
    &NODE,
    &USER,
    &DEVICE,
    &DATABASE,
    &TEMPLATE,
    &SCHEDULE,
    &Kind { keys: &["plugin_name"], aliases: Some("jobs"), ..kind("plugin", "plugins") },
    &FEED,
    &BUCKET,
    &FILE,
    &Kind {
        keys: &["groupname", "group", "additional_groups"],
        concerns: is_about_group,
        ..kind("group", "groups")
    },
    &TOKEN,
    &PERMIT,
    &Kind {
        jobs: Some("st_volume_"),
        keys: &["vname", "volume", "data_volume", "data_volume_name", "backup_volume_name"],
        ..kind("volume", "volumes")
    },
    &Kind {
        keys: &["remote_volume_name", "volume", "backup_volume_name"],
        ..kind("remote_volume", "remote_volumes")
    },
    &Kind { jobs: Some("vcenter_"), keys: &["vcenter"], ..kind("vcenter", "vcenters") },
    &Kind {
        jobs: Some("credential_"),
        keys: &["credential", "credentials"],
        ..kind("credential", "credentials")
    },
    &Kind { keys: &["profile"], ..kind("profile", "profiles") },
    &Kind { keys: &["program"], ..kind("program", "programs") },
    &kind("advice", "advice"),
    &Kind { keys: &["image"], ..kind("image", "firmware/images") },
    &Kind {
        jobs: Some("firmware_snapshot_"),
        keys: &["snapshot"],
        ..kind("snapshot", "firmware/snapshots")
    },
    &SCHEMA,
    &SETTING,
    &kind("definition", "definitions"),
    &Kind {
        jobs: Some("cluster_freeze_"),
        concerns: |record, name| record.output["freeze"] == name,
        ..kind("freeze", "freezes")
    },
    &SERVER,
    &LOCK,
];

pub static PATH: Kind = Kind { report: config_path_timeline::build, ..kind("path", "") };
pub static JOB: Kind = Kind { report: job_timeline::build, ..kind("job", "") };
pub static SERVER: Kind = Kind { report: server_timeline::build, ..kind("server", "") };
pub static LOCK: Kind = Kind { report: lock_timeline::build, ..kind("lock", "") };
pub static FEED: Kind = Kind { jobs: Some("feed_"), ..kind("feed", "feeds") };
pub static SCHEMA: Kind = kind("schema", "schemas");
pub static SETTING: Kind = kind("setting", "settings");
pub static BUCKET: Kind =
    Kind { concerns: |record, name| is_job_on_file(record, name), ..kind("bucket", "buckets") };

pub static NODE: Kind = Kind {
    keys: &["nid", "nids"],
    conditions: &[("suspended", |value| (value == true).then(|| "suspended".into()))],
    report: node_timeline::build,
    ..kind("node", "nodes")
};

pub static USER: Kind = Kind {
    keys: &["username"],
    conditions: &[("login_enabled", |value| (value == false).then(|| "disabled".into()))],
    report: user_timeline::build,
    ..kind("user", "users")
};

pub static DEVICE: Kind = Kind {
    keys: &["device", "devices"],
    concerns: |record, name| record.is_about_device(name) || is_among_held_devices(record, name),
    uses: |entry| Vec::from_iter(entry["profile"].is_null().then(|| "profiles/default".into())),
    conditions: &[("held", |hold| Some(format!("held ({})", hold["why"].as_str()?)))],
    ..kind("device", "devices")
};

pub static DATABASE: Kind = Kind {
    keys: &["db_name"],
    concerns: |record, name| is_event_of_database(record, name),
    conditions: &[("running", |value| (value == false).then(|| "stopped".into()))],
    ..kind("database", "databases")
};

pub static TEMPLATE: Kind = Kind {
    jobs: Some("template_"),
    aliases: Some("files"),
    uses: |entry| {
        let reads = entry["reads"].as_array().into_iter().flatten().filter_map(name_in);
        let nodes = entry["nodes"].to_string();
        let has_selector = nodes.contains(['=', ':']) || nodes.contains("\"all\"");
        reads.chain(has_selector.then(|| "nodes".to_owned())).collect()
    },
    report: template_timeline::build,
    ..kind("template", "templates")
};

pub static SCHEDULE: Kind = Kind {
    jobs: Some("schedule_"),
    // The runs that an older version has recorded name their schedule only in the reason.
    concerns: |run, name| run.is_automatic && run.reason == Some(format!("schedule {name}")),
    uses: |entry| accounts(entry, &["user"]),
    conditions: &[("paused", |value| (value == true).then(|| "paused".into()))],
    ..kind("schedule", "schedules")
};

pub static FILE: Kind = Kind {
    lifecycle: &[("file_put", "uploaded"), ("file_delete", "deleted")],
    concerns: |record, path| is_job_on_file(record, path),
    report: file_timeline::build,
    ..kind("file", "")
};

pub static TOKEN: Kind = Kind {
    lifecycle: &[("token_create", "created"), ("token_revoke", "revoked")],
    concerns: is_about_token,
    uses: |token| accounts(token, &["user"]),
    ..kind("token", "")
};

pub static PERMIT: Kind = Kind {
    lifecycle: &[("permit_issue", "issued"), ("permit_revoke", "revoked"), (APPLY, "")],
    concerns: |record, id| {
        let is_it = |permit: &Value| name_in(&permit["permit"]).as_deref() == Some(id);
        let revoked = record.output.as_array().filter(|_| record.name == "permit_revoke");
        record.name.starts_with("permit_") && is_it(&record.output)
            || revoked.is_some_and(|all| all.iter().any(is_it))
            || record.permit.as_deref() == Some(id)
            || record.applied_permits().any(|(_, it)| is_it(it))
    },
    uses: |permit| accounts(permit, &["to"]),
    ..kind("permit", "")
};

impl Kind {
    /// Whether this parameter of this job names a thing of the kind.
    pub fn is_named_by(&self, job: &str, param: &str) -> bool {
        self.keys.contains(&param)
            || param == "name" && self.jobs.is_some_and(|it| job.starts_with(it))
    }
}

impl PartialEq for Kind {
    fn eq(&self, other: &Kind) -> bool {
        self.name == other.name
    }
}

fn accounts(entry: &Value, fields: &[&str]) -> Vec<String> {
    let path = |name: &str| match name.strip_prefix("group:") {
        Some(group) => format!("groups/{group}"),
        None => format!("users/{name}"),
    };
    fields.iter().filter_map(|field| entry[field].as_str()).map(path).collect()
}

/// One problem lists all devices that have not come back from an update.
fn is_among_held_devices(event: &Record, name: &str) -> bool {
    event.event.is_some()
        && event.reason.as_deref() == Some("held")
        && event.text.as_deref().is_some_and(|text| Subject::new(&DEVICE, name).is_named_in(text))
}

/// A member that leaves a group names it only in the old value.
fn is_about_group(record: &Record, group: &str) -> bool {
    let of_users = record.change.iter().filter(|change| change.path.starts_with("users/"));
    let quoted = Value::from(group).to_string();
    of_users.filter_map(|change| change.old.as_ref()).any(|old| old.to_string().contains(&quoted))
        || record.output["to"] == format!("group:{group}")
}

/// A name without `USER/` means any user's token.
fn is_about_token(record: &Record, name: &str) -> bool {
    let is_it = |user: Option<&str>, token: Option<&str>| {
        user.zip(token).is_some_and(|pair| pair.1 == name || Some(pair) == name.split_once('/'))
    };
    let output = &record.output;
    is_it(record.user.as_deref(), record.cause.token.as_deref())
        || record.name.starts_with("token_")
            && is_it(output["user"].as_str(), output["name"].as_str())
}

/// Whether the job changed the bucket of `path`, or a file at or below `path`.
pub fn is_job_on_file(record: &Seen, path: &str) -> bool {
    let param = |name| record.parameters.get(name).and_then(|value| value.as_str());
    let folder = path.trim_end_matches('/');
    match &*record.name {
        "file_put" | "file_delete" => {
            !folder.is_empty() && param("path").is_some_and(|own| covers(folder, own))
        }
        "bucket_add" | "bucket_modify" | "bucket_delete" => {
            param("bucket_name") == path.split('/').next()
        }
        _ => false,
    }
}

pub(super) fn is_event_of_database(record: &Seen, database: &str) -> bool {
    record.event.as_deref().is_some_and(|event| event.starts_with("database_"))
        && record.reason.as_deref() == Some(database)
}
