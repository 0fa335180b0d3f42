//! The probe that brings images in. Foreign archives are unpacked here, away from the daemon.
//!
//! Every file becomes a `spool` in the working folder, called by its SHA-256. No name from a
//! `source` or a `package` is ever a path on this machine.

mod package;
mod source;
mod spool;

use rustix::process::{Resource, Rlimit, setrlimit};
use serde_json::json;
use source::Source;
use std::process::ExitCode;
use tiebeam_devices::firmware::depot::{Load, Loaded};
use tiebeam_devices::firmware::description::{self, Description};
use tiebeam_devices::firmware::image::File;

/// Memory for this process: an archive chooses the size of its own dictionary.
const MEMORY_BYTES_MAX: u64 = 2 << 30;
/// A description has a few hundred bytes for each image.
const DESCRIPTION_BYTES_MAX: u64 = 1 << 20;

/// Reads a [`Load`], and prints a `Result<Loaded, String>`.
pub async fn main() -> ExitCode {
    let most = Some(MEMORY_BYTES_MAX);
    // Only a lower limit that is in force already makes this fail.
    let _ = setrlimit(Resource::Data, Rlimit { current: most, maximum: most });
    let order = std::io::read_to_string(std::io::stdin()).unwrap_or_default();
    let loaded = match serde_json::from_str(&order) {
        Ok(order) => load(&order).await,
        Err(_) => Err("this version cannot read the order".to_owned()),
    };
    crate::evidence::tell(json!(loaded));
    ExitCode::SUCCESS
}

/// The folder of a name, with its slash, and the rest.
fn split(name: &str) -> (&str, &str) {
    name.split_at(name.rfind('/').map_or(0, |slash| slash + 1))
}

fn ending(name: &str) -> String {
    name.rsplit_once('.').map(|(_, ending)| ending.to_lowercase()).unwrap_or_default()
}

async fn load(order: &Load) -> Result<Loaded, String> {
    let (source, mut loaded) = (Source::of(order)?, Loaded::default());
    let is_folder = split(&order.from).1.is_empty();
    let mut names =
        if is_folder { source.list(&order.from).await? } else { vec![order.from.clone()] };
    names.retain(|name| !is_folder || ["json", "rpm", "zip"].contains(&ending(name).as_str()));
    names.sort();
    for name in &names {
        let read = match (source.fetch(name).await, order.bare.clone()) {
            (Err(why), _) if !is_folder => return Err(why),
            (Err(why), _) => Err(why),
            (Ok(file), Some((image, fields))) => add(&mut loaded, image, fields, &file),
            (Ok(file), None) if ending(&file.name) == "json" => {
                read_beside(&source, name, &file, &mut loaded).await
            }
            (Ok(file), None) => read_package(&file, &mut loaded),
        };
        loaded.refused.extend(read.err().map(|why| (split(name).1.to_owned(), why)));
    }
    Ok(loaded)
}

fn add(
    loaded: &mut Loaded,
    name: String,
    mut fields: serde_json::Value,
    file: &File,
) -> Result<(), String> {
    if file.bytes == 0 {
        return Err(format!("{} is empty", file.name));
    }
    fields["file"] = json!(file);
    loaded.images.push((name, fields));
    Ok(())
}

/// The descriptions in a file, each with the name of its image.
fn descriptions(file: &File) -> Result<Vec<(String, Description)>, String> {
    if file.bytes > DESCRIPTION_BYTES_MAX {
        return Err("a description has at most 1 MiB".to_owned());
    }
    let all = description::read(&std::fs::read(&file.sha256).map_err(|error| error.to_string())?)?;
    all.iter().try_for_each(|one| package::check_name(&one.file))?;
    let stem = file.name.rsplit_once('.').map_or("", |(stem, _)| stem);
    let stem = stem.replace(|c: char| !c.is_ascii_alphanumeric() && !"._".contains(c), "-");
    let count = all.len();
    let usual = |nth| if count == 1 { format!("{stem:.63}") } else { format!("{stem:.58}-{nth}") };
    Ok((1..)
        .zip(all)
        .map(|(nth, one)| (one.name.clone().unwrap_or_else(|| usual(nth)), one))
        .collect())
}

async fn read_beside(
    source: &Source,
    name: &str,
    file: &File,
    loaded: &mut Loaded,
) -> Result<(), String> {
    for (image, Description { file, fields, .. }) in descriptions(file)? {
        add(loaded, image, fields, &source.fetch(&format!("{}{file}", split(name).0)).await?)?;
    }
    Ok(())
}

fn read_package(file: &File, loaded: &mut Loaded) -> Result<(), String> {
    let entries = package::unpack(file)?;
    // macOS packs a hidden twin of each file.
    let describes = |name: &str| ending(name) == "json" && !split(name).1.starts_with('.');
    for (name, entry) in entries.iter().filter(|(name, entry)| describes(name) || entry.is_err()) {
        let add_one = |(image, Description { file, fields, .. })| {
            let found = entries.get(&format!("{}{}", split(name).0, file.trim_start_matches("./")));
            let found = found.ok_or_else(|| format!("the package lacks {file}"))?;
            add(loaded, image, fields, found.as_ref()?)
        };
        let read =
            entry.clone().and_then(|file| descriptions(&file)?.into_iter().try_for_each(add_one));
        loaded.refused.extend(read.err().map(|why| (name.clone(), why)));
    }
    entries.keys().any(|name| describes(name)).then_some(()).ok_or_else(|| package::BARE.to_owned())
}
