//! Imports the firmware packages of a yum repository. `repomd.xml` vouches for the list of
//! packages, and that list for each package.

use super::image_source::FirmwareImportSource;
use super::{PACKAGES_MAX, catalog_xml, import_archive, note_left_out, split_path, unpack_archive};
use std::path::Path;
use tiebeam_devices::firmware::dell_catalog::XmlElement;
use tiebeam_devices::firmware::image::FirmwareImageFileInfo;
use tiebeam_devices::firmware::image_store_protocol::FirmwareImportResult;

pub fn is_index(name: &str) -> bool {
    split_path(name).1 == "repomd.xml"
}

/// A file that an entry of the repository's metadata names.
struct Listed {
    href: String,
    /// The file's SHA-256, or why the file is not fetched.
    sha256: Result<String, String>,
}

fn child<'a>(parent: &'a XmlElement, name: &str) -> Option<&'a XmlElement> {
    parent.children.iter().find(|child| child.name == name)
}

impl Listed {
    fn of(entry: &XmlElement) -> Listed {
        let location = |name: &str| child(entry, "location").map_or("", |it| it.attribute(name));
        let href = location("href");
        // In a URL these characters could climb, or name something else.
        let is_path = !href.contains(['%', '?', '#', '\\']) && !href.contains("://");
        let sha256 = match child(entry, "checksum") {
            _ if !location("base").is_empty() => {
                Err("`xml:base` puts it on another server; mirror it with `dnf reposync`")
            }
            _ if !is_path || unpack_archive::check_relative_path(href).is_err() => {
                Err("its location is no path inside the repository")
            }
            Some(sum) if sum.attribute("type") == "sha256" => Ok(sum.text.trim().to_lowercase()),
            _ => Err("its checksum is no SHA-256; run `createrepo_c --checksum sha256`"),
        };
        let href = tiebeam_devices::check::printable_chars(href).take(1000).collect();
        Listed { href, sha256: sha256.map_err(str::to_owned) }
    }

    async fn fetch(
        &self,
        source: &FirmwareImportSource,
        root: &str,
    ) -> Result<FirmwareImageFileInfo, String> {
        let sha256 = self.sha256.as_ref()?;
        let file = source.fetch_file(&format!("{root}{}", self.href)).await?;
        match file.sha256 == *sha256 {
            true => Ok(file),
            false => Err("its SHA-256 is not the listed one; run `createrepo_c` again".to_owned()),
        }
    }
}

/// Imports every version of each package, because a rollback needs the old ones.
pub async fn import(
    source: &FirmwareImportSource,
    name: &str,
    index: &FirmwareImageFileInfo,
    loaded: &mut FirmwareImportResult,
) -> Result<(), String> {
    let root = split_path(split_path(name).0.trim_end_matches('/')).0;
    let mut primary = None;
    catalog_xml::for_each_root_child(Path::new(&index.sha256), "repomd", |data| {
        if data.attribute("type") == "primary" {
            primary = Some(Listed::of(&data));
        }
    })?;
    let primary = primary.ok_or("it names no list of packages; run `createrepo_c` again")?;
    let about_list = |why: String| format!("{}: {why}", primary.href);
    let list = primary.fetch(source, root).await.map_err(about_list)?;
    let (mut packages, mut sources) = (Vec::new(), 0);
    catalog_xml::for_each_root_child(Path::new(&list.sha256), "metadata", |package| {
        if child(&package, "arch").is_some_and(|arch| ["src", "nosrc"].contains(&&*arch.text)) {
            sources += 1;
        } else if packages.len() <= PACKAGES_MAX {
            packages.push(Listed::of(&package));
        }
    })
    .map_err(about_list)?;
    if packages.len() > PACKAGES_MAX {
        return Err(format!(
            "a load takes {PACKAGES_MAX} packages at most; give the firmware its own repository"
        ));
    }
    *loaded.skipped.get_or_insert(0) += sources;
    packages.sort_by(|one, other| one.href.cmp(&other.href));
    for package in packages {
        let fetched = package.fetch(source, root).await.map_err(Into::into);
        if let Err(why) = fetched.and_then(|file| import_archive(&file, loaded)) {
            note_left_out(loaded, split_path(&package.href).1, why);
        }
    }
    Ok(())
}
