//! `firmware_image_load`: imports firmware images.
//!
//! The job reads the files without holding a lock, and memoizes the result. If another job adds
//! images meanwhile, the job function runs again and compares the memoized result with those
//! images. Two concurrent loads of one package therefore create only one image.

use super::{dell_catalog_selection, image_replicas, shared_job_params};
use crate::devices::probe_requests;
use crate::framework::environment::{ChildJobOptions, ChildJobRequest};
use crate::framework::params::{Strings, params};
use crate::{Job, JobError, Run};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_core::State;
use tiebeam_core::config::path::path;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_devices::config::check_name;
use tiebeam_devices::firmware::image::{
    FirmwareImageMetadata, FirmwareImagesByName, STRING_FIELDS, images_from_config,
};
use tiebeam_devices::firmware::image_description_parser::normalise_list_fields;
use tiebeam_devices::firmware::image_store_protocol::{
    FirmwareImageStoreRequest, FirmwareImportPreviewEntry, FirmwareImportRequest,
    FirmwareImportResult,
};
use tiebeam_devices::hostlist::compress_names;
use tiebeam_devices::registry::{DeviceRegistry, find_entry};
use tiebeam_proto::{Outcome, RpcError};

const WARNINGS_MAX: usize = 50;

params! { struct Args<'a> {
    /// the source: a path below images.folder, https://… or s3://VOLUME/…
    from: &'a str = mandatory(Line);
    /// the tag for the added images
    tag: Option<&'a str> = optional(Line);
    /// the image name for a bare file
    image: Option<&'a str> = optional(Line);
    /// the fields for a bare file: {component, fits, version, …}
    fields: Option<&'a Value> = optional(Dict).with_string_only_pointers(&STRING_FIELDS);
    /// the nodes that have or can reach the files (default: any node)
    via: Option<Strings<'a>> = optional(Nodes);
    /// the checksum of the file, which also allows an http:// source
    sha256: Option<&'a str> = optional(Line);
    /// from a catalog, also load all packages for these models, such as [R750]
    models: Strings<'a> = optional(Lines);
    /// load every package in a catalog (default: false)
    all: bool = optional(Bool);
    /// also load driver packs and diagnostics (default: false)
    tools: bool = optional(Bool);
    /// download missing files from the vendor (default: false)
    download: bool = optional(Bool);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "firmware_image_load",
        summary: "Load firmware images",
        description: "Reads a Dell catalog, a yum repository's repomd.xml, an HPE fwpkg, a zip \
            file, an rpm or a JSON description, or all such files in a directory. A bare image \
            file requires `image` and `fields`. From a catalog, the job loads the packages that \
            fit a registered device. If it refuses an image, it keeps the others and fails. \
            Returns `{added, known, refused, skipped}`.",
        params: Args::PARAMS,
        has_preview: true,
        examples: &[r#"{"from": "r750-2026-10.zip"}"#],
        state_check: |state, _, params| build_import_request(state, params).map(drop),
        ..shared_job_params::ACT
    },
    run: |run| Box::pin(firmware_image_load(run)),
};

fn build_import_request(state: &State, params: &Params) -> Result<FirmwareImportRequest, RpcError> {
    let from = Args::read(params).from;
    let catalogs =
        images_from_config(&state.config).into_values().filter_map(|image| image.catalog);
    let mut load = FirmwareImportRequest {
        from: from.to_owned(),
        bare: parse_raw_image_params(params)?,
        sha256: parse_sha256(params)?,
        known_catalogs: BTreeSet::from_iter(catalogs).into_iter().collect(),
        ..FirmwareImportRequest::default()
    };
    let is_catalog = from.to_lowercase().trim_end_matches(".gz").ends_with(".xml");
    let reject = |why: &str| Err(RpcError::invalid("from", why));
    match from.split_once("://") {
        _ if from.is_empty()
            || (load.bare.is_some() || load.sha256.is_some()) && from.ends_with('/') =>
        {
            return reject("name a file");
        }
        Some(("https" | "http", rest)) if rest.contains(['@', '?']) => {
            return reject(
                "the record would keep a credential or token in the URL; use a remote \
                volume",
            );
        }
        Some(("http", _)) if load.sha256.is_none() && (!is_catalog || load.bare.is_some()) => {
            return reject(
                "http:// needs a checksum: give `sha256`, name a catalog, or use https://",
            );
        }
        None | Some(("https" | "http", _)) => {}
        Some(("s3" | "volume", rest)) => {
            let registry = DeviceRegistry::from_config(&state.config);
            let (name, key) = rest.split_once('/').unwrap_or((rest, ""));
            let volume = find_entry(&registry.volumes, ("from", "remote volume"), name)?;
            load.logins = registry.credentials_by_names(&volume.credential);
            (load.from, load.bucket) = match volume.url.strip_prefix("file://") {
                _ if key.split('/').any(|part| part == "..") => {
                    return reject("give a path without `..`");
                }
                Some(folder) => (format!("{}/{key}", folder.trim_end_matches('/')), None),
                None => (key.to_owned(), Some(volume.clone())),
            };
        }
        Some(_) => return reject("give a path, https://…, s3://VOLUME/… or volume://VOLUME/…"),
    }
    Ok(load)
}

fn parse_sha256(params: &Params) -> Result<Option<String>, RpcError> {
    let Some(hex) = Args::read(params).sha256 else { return Ok(None) };
    if hex.len() != 64 || !hex.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(RpcError::invalid("sha256", "give 64 hex digits, as sha256sum prints them"));
    }
    Ok(Some(hex.to_owned()))
}

fn parse_raw_image_params(params: &Params) -> Result<Option<(String, Value)>, RpcError> {
    let args = Args::read(params);
    let (name, mut fields) = match (args.image, args.fields) {
        (None, None) => return Ok(None),
        (Some(name), Some(fields)) => (name, fields.clone()),
        (name, _) => {
            return Err(RpcError::invalid(
                name.map_or("image", |_| "fields"),
                "a bare file needs `image` and `fields`",
            ));
        }
    };
    normalise_list_fields(&mut fields);
    check_name("image", name)?;
    FirmwareImageMetadata::parse(&fields)?;
    Ok(Some((name.to_owned(), fields)))
}

/// Asks each node in turn to import the files, until one succeeds.
async fn import_on_any_node(
    run: &Run,
    load: &FirmwareImportRequest,
) -> Result<FirmwareImportResult, JobError> {
    let args = Args::read(run.params());
    let via = args.via.map_or(vec!["all".to_owned()], Strings::to_vec);
    let mut failures = Vec::new();
    for node in probe_requests::online_nodes_reaching_device(run, &via)
        .map_err(|failure| JobError::Failed(failure.why))?
    {
        run.environment().report_progress(0, &format!("node {node} reads"));
        match image_replicas::send_image_store_request(
            run,
            node,
            FirmwareImageStoreRequest::Load(Box::new(load.clone())),
        )
        .await
        {
            Ok(loaded) => return Ok(loaded),
            Err(why) => failures.push(format!("node {node}: {why}")),
        }
    }
    Err(JobError::Failed(format!("no node could read it. {}", failures.join("; "))))
}

/// Imports the files and replicates them to the other nodes. If the source is a vendor catalog,
/// polls the BMCs to select the matching packages.
async fn import_and_replicate(run: &Run) -> Result<FirmwareImportResult, JobError> {
    let mut load = build_import_request(&run.state(), run.params())?;
    let mut loaded = import_on_any_node(run, &load).await?;
    if loaded.needs_selection {
        load.selection =
            Some(Box::pin(dell_catalog_selection::build_package_selection(run)).await?);
        loaded = import_on_any_node(run, &load).await?;
    }
    for (name, fields) in loaded.images.iter().filter(|_| !run.is_action_dry_run()) {
        run.environment().report_progress(50, &format!("nodes copy {name}"));
        image_replicas::ensure_replicated(run, &FirmwareImageMetadata::parse(fields)?.file)
            .await?
            .map_err(JobError::Failed)?;
    }
    Ok(loaded)
}

fn dry_run_output(loaded: FirmwareImportResult) -> Result<Value, JobError> {
    let mut files = loaded.listed;
    for (image, fields) in loaded.images {
        let file = FirmwareImageMetadata::parse(&fields)?.file;
        files.push(FirmwareImportPreviewEntry { image, file: file.name, bytes: file.bytes });
    }
    let bytes: u64 = files.iter().map(|file| file.bytes).sum();
    let skipped = loaded.skipped.unwrap_or(0);
    Ok(json!({"files": files, "bytes": bytes, "refused": loaded.refused, "skipped": skipped}))
}

/// Returns the name of an existing image that the new image duplicates.
fn find_duplicate_image<'a>(
    name: &str,
    image: &FirmwareImageMetadata,
    stored: &'a FirmwareImagesByName,
    added: &'a FirmwareImagesByName,
) -> Option<&'a String> {
    let has_file = |other: &FirmwareImageMetadata| other.file.sha256 == image.file.sha256;
    // An image from a vendor's catalog is a duplicate only if both its name and its file match. The
    // same file under another name may have been described manually, with less metadata than the
    // catalog provides.
    if image.catalog.is_some() {
        return stored
            .get_key_value(name)
            .filter(|(_, other)| has_file(other))
            .map(|(name, _)| name);
    }
    // Find the stored images that have the same file. A vendor's package may list one file several
    // times, each time for different machine models. An image with another name is therefore not a
    // duplicate if it has the same vendor software id but applies to other models.
    let same = stored.iter().filter(|(other_name, other)| {
        has_file(other) && (*other_name == name || !other.fits.shares_id_across_models(&image.fits))
    });
    let twin = || {
        stored
            .iter()
            .chain(added)
            .find(|(_, other)| *other == image || other.is_same_release(image))
    };
    same.max_by_key(|(other, _)| *other == name).or_else(twin).map(|(name, _)| name)
}

/// Warns of every fact that limits an image in its source, and will not limit the stored image.
fn warn_of_lost_limits(run: &Run, loaded: &mut FirmwareImportResult) -> Result<(), JobError> {
    let stored = images_from_config(&run.state().config);
    let images = std::mem::take(&mut loaded.images);
    for (name, fields) in &images {
        let image = FirmwareImageMetadata::parse(fields)?;
        if let Some(name) =
            find_duplicate_image(name, &image, &stored, &FirmwareImagesByName::new())
            && !stored[name].has_same_limits(&image)
        {
            let text = "the stored fits, needs or bmc_keeps_previous differ, and stay";
            loaded.warn(name, [format!("{text}; delete the image and load it again")]);
        }
    }
    loaded.images = images;
    for (text, names) in loaded.warnings.iter().take(WARNINGS_MAX) {
        run.warn(format!("{:.300}: {text}", compress_names(names.iter().map(String::as_str))));
    }
    if loaded.warnings.len() > WARNINGS_MAX {
        run.warn("there are more warnings; load fewer files at once to see them");
    }
    Ok(())
}

/// What a load makes of the images that it has found.
#[derive(Default, Serialize, Deserialize)]
struct Sorted {
    added: Params,
    known: Vec<String>,
    refused: BTreeMap<String, String>,
}

/// The names for an image whose description gives none, in the order in which they are tried.
fn derived_names(name: &str, image: &FirmwareImageMetadata) -> [String; 3] {
    let version = image.version.replace(|c: char| !c.is_ascii_alphanumeric() && c != '.', "-");
    let longer = |end: String| format!("{name:.*}-{end}", 62 - end.len());
    [
        name.to_owned(),
        longer(format!("{version:.30}")),
        longer(format!("{version:.30}-{:.8}", image.file.sha256)),
    ]
}

/// Also gives each new image in `loaded` its final name.
fn sort_images(run: &Run, loaded: &mut FirmwareImportResult) -> Result<Sorted, JobError> {
    let stored = images_from_config(&run.state().config);
    let mut added = FirmwareImagesByName::new();
    let mut sorted = Sorted { refused: loaded.refused.clone(), ..Sorted::default() };
    for (at, (name, fields)) in loaded.images.iter_mut().enumerate() {
        Args::read(run.params()).tag.into_iter().for_each(|tag| fields["tags"] = json!([tag]));
        let image = FirmwareImageMetadata::parse(fields)?;
        if let Some(other) = find_duplicate_image(name, &image, &stored, &added) {
            sorted.known.push(other.clone());
            continue;
        }
        let count = if loaded.unnamed.contains(&at) { usize::MAX } else { 1 };
        let mut names = derived_names(name, &image).into_iter().take(count);
        let free = names.find(|name| !stored.contains_key(name) && !added.contains_key(name));
        let free = free.ok_or_else(|| format!("another image has the name {name}"));
        match free.and_then(|it| check_name("name", &it).map_err(|error| error.message).and(Ok(it)))
        {
            Ok(free) => {
                *name = free;
                sorted.added.insert(name.clone(), fields.clone());
                added.insert(name.clone(), image);
            }
            Err(why) => drop(sorted.refused.insert(image.file.name, why)),
        }
    }
    Ok(sorted)
}

/// Stores the new images of a load that will fail.
async fn keep_despite_failure(run: &Run, mut sorted: Sorted) -> Result<Sorted, JobError> {
    sorted = run.memoize_across_reruns("sorted", async { Ok(sorted) }).await?;
    let charged_permit = run.environment().own_job().and_then(|job| job.record.permit());
    let options = ChildJobOptions { charged_permit, ..ChildJobOptions::default() };
    let params = json!({"images": sorted.added});
    let child = ChildJobRequest::for_config_write("firmware_image_add", params, &options);
    if !sorted.added.is_empty() {
        run.run_child_job_or_decline(child).await?;
    }
    Ok(sorted)
}

async fn firmware_image_load(run: Run) -> Result<Value, JobError> {
    let mut loaded = run.memoize_across_reruns("loaded", import_and_replicate(&run)).await?;
    warn_of_lost_limits(&run, &mut loaded)?;
    if run.is_action_dry_run() {
        loaded.refused = sort_images(&run, &mut loaded)?.refused;
        return dry_run_output(loaded);
    }
    run.acquire_lock(PathLock::write("firmware/images")).await?;
    let at = path(&["firmware", "images"]);
    run.depend_on(&at);
    let mut sorted = sort_images(&run, &mut loaded)?;
    if !sorted.refused.is_empty() {
        sorted = Box::pin(keep_despite_failure(&run, sorted)).await?;
    }
    let Sorted { added, known, refused } = sorted;
    let mut output =
        json!({"added": Vec::from_iter(added.keys()), "known": known, "refused": refused});
    loaded.skipped.into_iter().for_each(|count| output["skipped"] = json!(count));
    let first = refused.first_key_value().map(|(file, why)| format!("{file}: {why}"));
    let text = match (first, added.len() + known.len()) {
        (first, 0) => {
            let cause = first.or(loaded.advice).map(|cause| format!(". {cause}"));
            format!("no image was found{}", cause.unwrap_or_default())
        }
        (Some(first), kept) => format!("{} refused, and {kept} kept. {first}", refused.len()),
        (None, _) => {
            for (name, fields) in added {
                run.set_config(&at.child(&name), fields)?;
            }
            return Ok(output);
        }
    };
    Err(JobError::Partly { outcome: Outcome::Failed, text, output })
}
