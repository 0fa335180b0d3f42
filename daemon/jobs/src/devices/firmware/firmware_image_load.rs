//! `firmware_image_load`: brings images in.
//!
//! The job holds no lock while it reads. If other images have come meanwhile, the function runs
//! again from what it has recorded, so two loads of one package make one image.

use super::{files, options};
use crate::devices::{given, survey};
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::State;
use tiebeam_core::declaration::{Declaration, Param, Params, Type};
use tiebeam_core::lock::Lock;
use tiebeam_core::path::path;
use tiebeam_devices::entry::check_name;
use tiebeam_devices::firmware::depot::{Errand, Load, Loaded};
use tiebeam_devices::firmware::description::normalise;
use tiebeam_devices::firmware::image::{Image, Images, images};
use tiebeam_devices::registry::{Registry, find};
use tiebeam_proto::{Outcome, RpcError};

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "firmware_image_load",
        summary: "Bring firmware images in",
        description: "Reads a zip, an rpm or a description (json), or all of those in a folder. A \
                      bare file needs `image` and `fields`. Returns `{added, known, refused}`.",
        params: &[
            Param::must("from", Type::Line, "a path below images.folder, https://…, s3://VOLUME/…"),
            Param::may("tag", Type::Line, "the tag of what is added"),
            Param::may("image", Type::Line, "the name for a bare file"),
            Param::may("fields", Type::Dict, "{component, fits, version, …} of a bare file")
                .strings_at(&tiebeam_devices::firmware::image::STRING_FIELDS),
            Param::may("via", Type::Nodes, "the members that have or reach the files; any"),
        ],
        examples: &[r#"{"from": "r750-2026-10.zip"}"#],
        state_check: |state, _, params| order(state, params).map(drop),
        ..options::ACT
    },
    run: |run| Box::pin(firmware_image_load(run)),
};

fn order(state: &State, params: &Params) -> Result<Load, RpcError> {
    let from = given::text(params, "from");
    let mut load = Load { from: from.to_owned(), bare: bare(params)?, ..Load::default() };
    let wrong = |why: &str| Err(RpcError::invalid("from", why));
    match from.split_once("://") {
        _ if from.is_empty() || load.bare.is_some() && from.ends_with('/') => {
            return wrong("name a file");
        }
        Some(("https", rest)) if rest.contains(['@', '?']) => {
            return wrong("the record would keep a login or token in the URL; use a remote volume");
        }
        None | Some(("https", _)) => {}
        Some(("s3" | "volume", rest)) => {
            let (registry, (name, key)) =
                (Registry::of(&state.config), rest.split_once('/').unwrap_or((rest, "")));
            let volume = find(&registry.volumes, ("from", "remote volume"), name)?;
            load.logins = registry.logins(&volume.credential);
            (load.from, load.bucket) = match volume.url.strip_prefix("file://") {
                _ if key.split('/').any(|part| part == "..") => {
                    return wrong("give a path without `..`");
                }
                Some(folder) => (format!("{}/{key}", folder.trim_end_matches('/')), None),
                None => (key.to_owned(), Some(volume.clone())),
            };
        }
        Some(_) => return wrong("give a path, https://…, s3://VOLUME/… or volume://VOLUME/…"),
    }
    Ok(load)
}

fn bare(params: &Params) -> Result<Option<(String, Value)>, RpcError> {
    let (name, mut fields) =
        match (params.get("image").and_then(Value::as_str), params.get("fields")) {
            (None, None) => return Ok(None),
            (Some(name), Some(fields)) => (name, fields.clone()),
            (name, _) => {
                return Err(RpcError::invalid(
                    name.map_or("image", |_| "fields"),
                    "a bare file needs `image` and `fields`",
                ));
            }
        };
    normalise(&mut fields);
    check_name("image", name).and(Image::read(&fields)).and(Ok(Some((name.to_owned(), fields))))
}

/// Has the first member that can do so read the files, and the others copy them.
async fn read(run: &Run) -> Result<Loaded, JobError> {
    let load = Box::new(order(&run.state(), run.params())?);
    let via = run.param("via").map_or(vec!["all".to_owned()], |_| run.texts("via"));
    let mut failures = Vec::new();
    for node in survey::members(run, &via).map_err(|miss| JobError::Failed(miss.why))? {
        run.world().progress(0, &format!("node {node} reads"));
        match files::ask::<Loaded>(run, node, Errand::Load(load.clone())).await {
            Err(why) => failures.push(format!("node {node}: {why}")),
            Ok(loaded) => {
                for (name, fields) in &loaded.images {
                    run.world().progress(50, &format!("members copy {name}"));
                    files::servers(run, &Image::read(fields)?.file)
                        .await?
                        .map_err(JobError::Failed)?;
                }
                return Ok(loaded);
            }
        }
    }
    Err(JobError::Failed(format!("no member could read it. {}", failures.join("; "))))
}

async fn firmware_image_load(run: Run) -> Result<Value, JobError> {
    let Loaded { images: found, mut refused } = run.decided("loaded", read(&run)).await?;
    run.acquire(Lock::write("firmware/images")).await?;
    let at = path(&["firmware", "images"]);
    run.revision_at(&at);
    let (stored, mut added, mut known) = (images(&run.state().config), Images::new(), Vec::new());
    for (name, mut fields) in found {
        run.text("tag").into_iter().for_each(|tag| fields["tags"] = json!([tag]));
        let image = Image::read(&fields)?;
        // One package may describe one file for several targets.
        let is_same = |other: &Image| other.file.sha256 == image.file.sha256;
        let same = stored
            .iter()
            .filter(|(_, other)| is_same(other))
            .max_by_key(|(other, _)| **other == name);
        let twin = stored
            .iter()
            .chain(&added)
            .find(|(_, other)| **other == image || other.is_twin(&image));
        if let Some((other, _)) = same.or(twin) {
            known.push(other.clone());
        } else if let Err(error) = check_name("name", &name) {
            refused.insert(image.file.name, error.message);
        } else if stored.contains_key(&name) || added.contains_key(&name) {
            refused.insert(image.file.name, format!("another image has the name {name}"));
        } else {
            run.set(&at.child(&name), fields)?;
            added.insert(name, image);
        }
    }
    let output = json!({"added": Vec::from_iter(added.keys()), "known": known, "refused": refused});
    if added.is_empty() && known.is_empty() {
        let first = refused.first_key_value().map(|(file, why)| format!(". {file}: {why}"));
        let text = format!("no image was found{}", first.unwrap_or_default());
        return Err(JobError::Partly { outcome: Outcome::Failed, text, output });
    }
    Ok(output)
}
