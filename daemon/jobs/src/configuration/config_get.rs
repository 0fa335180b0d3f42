//! `config_get`: returns the configuration or a part of it, at the current or a retained revision.

use super::value_search;
use crate::framework::params::{Strings, params};
use crate::framework::sizes::largest_keys;
use crate::shared::config_path_permits::{
    covering_permits, permits_covering_each, permitted_paths,
};
use crate::shared::old_secrets::Redactor;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::config::tree::TreeNode;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_core::{ConfigPath, ConfigTree};
use tiebeam_proto::error::shown;
use tiebeam_proto::layers::Merged;
use tiebeam_proto::limits::{VALUES_BYTES_MAX, VALUES_PATHS_MAX};
use tiebeam_proto::path::{common_ancestor, covers};
use tiebeam_proto::phrases::NOTHING_AT;
use tiebeam_proto::pieces::PIECE_BYTES;
use tiebeam_proto::{FailureCause, RpcError};

params! { struct Args<'a> {
    /// the path to show, such as app/web (default: everything)
    path: ConfigPath = optional(Path);
    /// a revision that is still kept (default: the newest)
    revision: Option<u64> = optional(Int).with_minimum(1);
    /// return the secrets below `app` in clear; only job_exec does so (default: false)
    reveal: bool = optional(Bool);
    /// return the maps this many levels below `path` empty (default: return everything)
    depth: Option<u64> = optional(Int).with_minimum(1);
    /// several paths to merge, in place of `path`: a later one wins, and null removes a key
    paths: Option<Strings<'a>> = optional(Lines);
    /// with `paths`: return `[{key, value, from}]`, which has each value's path (default: false)
    origin: bool = optional(Bool);
    /// return only one piece of the map: the values that follow this path, in the order of keys.
    /// Begin with `path` itself, go on with each piece's last path, and end at an empty piece
    after: Option<&'a str> = optional(Line);
    /// return only the keys whose name or value has this text, in any case: the first 200 of each
    find: Option<&'a str> = optional(Line);
    /// fail if a map has more bytes than this, from 512 KiB to the default of 8 MiB
    bytes_max: Option<u64> = optional(Int).with_minimum(512 << 10);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "config_get",
        group: "configuration",
        summary: "Show the configuration or a part of it",
        description: "Returns the value at `path`, or the whole configuration, as it is now or as \
            it was at `revision`. A secret appears as `{\"secret\": \"sha256:…\"}`. This is \
            a salted hash that changes when the secret changes and reveals nothing \
            else. Password hashes are not in the configuration. Each of `paths` may have its own \
            permit, so no team shares such a job.",
        params: Args::PARAMS,
        examples: &["{}", r#"{"path": "app/web", "revision": 17}"#],
        precheck: check_params,
        scope: Some(|state, caller, params| match Args::read(params).paths {
            None => covering_permits("config_get", state, caller, params),
            Some(paths) => permits_covering_each("config_get", state, caller, &parse_all(paths)),
        }),
        ..Declaration::READ
    },
    run: |run| Box::pin(config_get(run)),
};

fn check_params(params: &Params) -> Result<(), RpcError> {
    let args = Args::read(params);
    let ways = [
        ("depth", args.depth.is_some()),
        ("after", args.after.is_some()),
        ("find", args.find.is_some()),
    ];
    let mut given = ways.into_iter().filter(|(_, is_given)| *is_given);
    if let Some(((one, _), (other, _))) = given.next().zip(given.next()) {
        return Err(RpcError::invalid(other, format!("give either `{one}` or `{other}`")));
    }
    if args.after.is_some_and(|after| !covers(args.path.as_str(), after)) {
        return Err(RpcError::invalid("after", "give `path` itself, or a path below it"));
    }
    // The pieces of one export need one revision. They get the secrets that have stayed since.
    if args.reveal && args.revision.is_some() && args.after.is_none() {
        return Err(RpcError::invalid(
            "reveal",
            "old revisions have no secrets; leave out `revision`",
        ));
    }
    let Some(paths) = args.paths else {
        return match args.origin {
            true => Err(RpcError::invalid("origin", "it goes only with `paths`")),
            false => Ok(()),
        };
    };
    let mut others = [("path", !args.path.is_root())].into_iter().chain(ways);
    if let Some((name, _)) = others.find(|(_, is_given)| *is_given) {
        return Err(RpcError::invalid(name, format!("give either `{name}` or `paths`")));
    }
    if args.reveal {
        return Err(RpcError::invalid("reveal", "a merged read reveals no secret")
            .hint("call the method `values`, or read one `path`"));
    }
    if !(1..=VALUES_PATHS_MAX).contains(&paths.iter().count()) {
        return Err(RpcError::invalid("paths", format!("give 1 to {VALUES_PATHS_MAX} paths")));
    }
    paths.iter().try_for_each(|text| {
        let refusal =
            |why| RpcError::invalid("paths", format!("{:?} is no path: {why}", shown(text)));
        ConfigPath::parse(text).map(drop).map_err(refusal)
    })
}

fn parse_all(paths: Strings<'_>) -> Vec<ConfigPath> {
    paths.iter().map(|text| ConfigPath::parse(text).unwrap_or_default()).collect()
}

fn merged(run: &Run, paths: &[ConfigPath], args: &Args<'_>) -> Result<Value, JobError> {
    // The job may begin while any one of its permits is left.
    if let Some(own) = permitted_paths(run, "config_get")
        && let Some(path) = paths.iter().find(|path| !path.is_within(&own))
    {
        return Err(JobError::Declined(format!("no permit of yours covers {path} any more")));
    }
    let above = ConfigPath::from_unchecked(common_ancestor(paths.iter().map(ConfigPath::as_str)));
    let (config, redactor) = (path_at_revision(run, &above, args.revision)?, Redactor::new(run));
    let sizes = paths.iter().filter_map(|path| config.get(path)).map(|node| node.size_bytes());
    if sizes.sum::<usize>() > VALUES_BYTES_MAX {
        let mib = VALUES_BYTES_MAX >> 20;
        let text = format!("`paths` have more than {mib} MiB: name each once, or smaller ones");
        return Err(JobError::caused(FailureCause::TooLarge, text));
    }
    let mut layers = Vec::new();
    for path in paths {
        let value = config.redacted_value(path);
        let mut value = value.ok_or_else(|| missing_path_error(path, args.revision))?;
        redactor.redact(path, &mut value);
        layers.push(value);
    }
    let merged = Merged::of(layers.iter().map(|it| Some([it; 2])));
    let names = Vec::from_iter(paths.iter().map(ConfigPath::to_string));
    Ok(match args.origin {
        true => json!(merged.map(|it| it.origins(&names))),
        false => merged.map(|it| it.to_value()).unwrap_or_default(),
    })
}

async fn config_get(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    if let Some(paths) = args.paths {
        return merged(&run, &parse_all(paths), &args);
    }
    let Args { path, revision, depth, .. } = args;
    let (config, redactor) = (path_at_revision(&run, &path, revision)?, Redactor::new(&run));
    let node = config.get(&path).ok_or_else(|| missing_path_error(&path, revision))?;
    let mut value = match (node.as_map(), args.after, args.find) {
        (Some(map), Some(after), _) => {
            let after = ConfigPath::from_unchecked(after);
            map.piece(&Vec::from_iter(after.segments().skip(path.depth())), PIECE_BYTES)
        }
        (Some(_), _, Some(text)) => value_search::find(&redactor, &path, node, text),
        _ => {
            let asked = args.bytes_max.and_then(|it| usize::try_from(it).ok());
            let bytes_max = asked.unwrap_or(usize::MAX).min(VALUES_BYTES_MAX);
            if node.as_map().is_some() && bytes_to_depth(node, depth) > bytes_max {
                let mut seen = json!({});
                redactor.redact(&path, &mut seen);
                // The keys of a withheld map are a part of its secret.
                let keys = largest_keys(&path, node).filter(|_| seen == json!({}));
                return Err(too_large_error(&run, (&path, keys), revision, bytes_max));
            }
            node.value_to_depth(depth)
        }
    };
    redactor.redact(&path, &mut value);
    Ok(value)
}

/// Its output has the revision at which to read the pieces.
fn too_large_error(
    run: &Run,
    (path, keys): (&ConfigPath, Option<String>),
    revision: Option<u64>,
    bytes_max: usize,
) -> JobError {
    let keys = keys.map(|keys| format!(", such as {keys}"));
    let text = format!(
        "{} has more than the {} KiB that this read may return. Ask for a path below it{}, or use \
         `tiebeam config export`",
        if path.is_root() { "the configuration" } else { path.as_str() },
        bytes_max >> 10,
        keys.unwrap_or_default(),
    );
    let output = Some(json!({"revision": revision.unwrap_or(run.state().revision)}));
    JobError::Caused { cause: FailureCause::TooLarge, text, output }
}

fn bytes_to_depth(node: &TreeNode, depth: Option<u64>) -> usize {
    match depth.zip(node.as_map()) {
        None => node.size_bytes(),
        Some((0, _)) => 2,
        Some((depth, map)) => map
            .unordered()
            .map(|(key, it)| key.len() + 4 + bytes_to_depth(it, Some(depth - 1)))
            .sum(),
    }
}

/// The current configuration, or the configuration at a retained revision. An older revision has
/// hashes (commitments) in place of secrets.
pub(crate) fn config_at_revision(run: &Run, revision: Option<u64>) -> Result<ConfigTree, JobError> {
    path_at_revision(run, &ConfigPath::root(), revision)
}

/// As [`config_at_revision`], but the values outside `path` may be those of any revision.
pub(crate) fn path_at_revision(
    run: &Run,
    path: &ConfigPath,
    revision: Option<u64>,
) -> Result<ConfigTree, JobError> {
    let newest = run.state().revision;
    match revision {
        Some(wanted) if wanted > newest => {
            let text = format!("there is no revision {wanted} yet; the newest is {newest}");
            Err(JobError::Failed(text))
        }
        Some(wanted) if wanted != newest => run.history().path_at_revision(path, wanted),
        _ => Ok(run.state().config.clone()),
    }
}

fn missing_path_error(path: &ConfigPath, revision: Option<u64>) -> JobError {
    let at = revision.map(|number| format!(" at revision {number}")).unwrap_or_default();
    let text = format!("{NOTHING_AT}{path}{at}; config_log shows its changes");
    JobError::caused(FailureCause::Absent, text)
}
