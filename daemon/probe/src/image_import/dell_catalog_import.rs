//! Imports the packages that a Dell catalog lists. Each file is verified against the catalog. A
//! file that fails is rejected without affecting the others.

use super::image_source::FirmwareImportSource;
use super::{PACKAGES_MAX, add_image, catalog_xml, split_path, unpack_archive};
use md5::{Digest, Md5};
use serde_json::json;
use std::collections::BTreeSet;
use std::io::Read;
use std::path::Path;
use tiebeam_devices::firmware::dell_catalog::{
    self, DellPackageChecksum, DellUpdatePackage, XmlElement,
};
use tiebeam_devices::firmware::image::{FirmwareImageFileInfo, FirmwareImageMetadata};
use tiebeam_devices::firmware::image_store_protocol::{
    DellCatalogImportOptions, FirmwareImportPreviewEntry, FirmwareImportResult,
};
use tiebeam_proto::canonical::hex;

const LINUX_ONLY: &str = "its packages are for Linux, and an iDRAC needs those for Windows \
    (.EXE); export the repository with the Windows bundle";

/// Whether a file in a folder or a zip is a catalog, by its name.
pub fn is_catalog_name(name: &str) -> bool {
    let name = split_path(name).1.to_lowercase();
    !name.starts_with('.') && name.trim_end_matches(".gz").ends_with("catalog.xml")
}

/// Whether the name ends in `.xml` or `.xml.gz`. If the caller names such a file, it is treated as
/// a catalog.
pub fn has_xml_extension(name: &str) -> bool {
    name.to_lowercase().trim_end_matches(".gz").ends_with(".xml")
}

/// A Dell catalog whose file is available locally.
pub struct DellFirmwareCatalog<'a> {
    /// The source of the catalog and of its packages.
    pub source: &'a FirmwareImportSource,
    /// The name of the catalog's file within `source`.
    pub name: &'a str,
    /// The catalog's file on this machine.
    pub path: &'a Path,
    /// The catalog's location, which is stored with each image so that a later import can find the
    /// catalog again.
    pub origin: &'a str,
}

fn is_package_selected(package: &DellUpdatePackage, selection: &DellCatalogImportOptions) -> bool {
    let Ok(FirmwareImageMetadata { fits, .. }) = FirmwareImageMetadata::parse(&package.fields)
    else {
        return false;
    };
    let mut machines = selection.machines.iter().filter(|(system, _)| fits.matches_model(system));
    (selection.tools || !package.is_tool)
        && (selection.all
            || fits.has_model_matching_pattern(&selection.models)
            || machines.any(|(system, items)| {
                items.iter().any(|i| fits.find_mismatch(system, i).is_none())
            }))
}

/// Drops duplicate entries, and 32-bit packages whose release also has a 64-bit package.
fn drop_duplicate_packages(packages: &mut Vec<DellUpdatePackage>) {
    let release =
        |one: &DellUpdatePackage| json!([one.fields["version"], one.fields["fits"]]).to_string();
    let wide: BTreeSet<String> =
        packages.iter().filter(|one| !one.is_32_bit).map(release).collect();
    let mut names = BTreeSet::new();
    packages.retain(|one| {
        !(one.is_32_bit && wide.contains(&release(one))) && names.insert(one.name.clone())
    });
}

impl DellFirmwareCatalog<'_> {
    /// Calls `each` for every software component, and returns the catalog's `baseLocation`.
    fn for_each_component(&self, mut each: impl FnMut(&XmlElement)) -> Result<String, String> {
        let root = catalog_xml::for_each_root_child(self.path, "Manifest", |element| {
            if element.name == "SoftwareComponent" {
                each(&element);
            }
        })?;
        Ok(root.attribute("baseLocation").to_owned())
    }

    pub async fn import_selected_packages(
        &self,
        selection: &DellCatalogImportOptions,
        loaded: &mut FirmwareImportResult,
    ) -> Result<(), String> {
        let mut count = 0;
        let mut packages = Vec::new();
        let mut has_linux = false;
        let mut has_usable = false;
        let base = self.for_each_component(|component| {
            let package = dell_catalog::parse_package(component);
            count += 1;
            has_linux |= dell_catalog::is_for_linux(component);
            has_usable |= package.is_some();
            // Collect up to twice `PACKAGES_MAX`. The catalog may list a release as both a 32-bit
            // and a 64-bit package, and the 32-bit one is dropped only afterwards.
            if packages.len() <= 2 * PACKAGES_MAX {
                packages.extend(package.filter(|package| is_package_selected(package, selection)));
            }
        })?;
        drop_duplicate_packages(&mut packages);
        if packages.len() > PACKAGES_MAX {
            return Err(format!(
                "a load takes {PACKAGES_MAX} packages at most; name fewer `models`"
            ));
        }
        *loaded.skipped.get_or_insert(0) += count - packages.len() as u64;
        loaded.advice = Some("No package fits a registered device; see `models`".to_owned());
        if has_linux && !has_usable {
            return Err(LINUX_ONLY.to_owned());
        }
        for package in packages {
            let file = split_path(&package.path).1.to_owned();
            if selection.is_dry_run {
                let bytes = package.bytes.unwrap_or(0);
                loaded.warn(&package.name, package.warnings);
                loaded.listed.push(FirmwareImportPreviewEntry { image: package.name, file, bytes });
                continue;
            }
            let fetched = self.fetch_package(&package, selection.download.then_some(&base)).await;
            let added =
                fetched.and_then(|fetched| self.verify_and_add_image(package, &fetched, loaded));
            loaded.refused.extend(added.err().map(|why| (file, why)));
        }
        Ok(())
    }

    /// Imports a standalone file if the catalog lists its checksum or its name. Returns whether the
    /// file is listed.
    pub fn import_file_if_listed(
        &self,
        file: &FirmwareImageFileInfo,
        loaded: &mut FirmwareImportResult,
    ) -> Result<bool, String> {
        let checksums = [DellPackageChecksum::Sha256(file.sha256.clone()), md5_of(file)?];
        let mut by_checksum = None;
        let mut by_name = None;
        self.for_each_component(|component| match dell_catalog::parse_package(component) {
            Some(package) if package.checksums.iter().any(|sum| checksums.contains(sum)) => {
                by_checksum = Some(package);
            }
            Some(package) if split_path(&package.path).1.eq_ignore_ascii_case(&file.name) => {
                by_name = Some(package);
            }
            _ => {}
        })?;
        let Some(package) = by_checksum.or(by_name) else { return Ok(false) };
        FirmwareImageMetadata::parse(&package.fields).map_err(|error| error.message)?;
        self.verify_and_add_image(package, file, loaded).map(|()| true)
    }

    /// Fetches a package from its path relative to the catalog. Falls back to the file name alone,
    /// because some exports have no directories, and then to a download from `base`.
    async fn fetch_package(
        &self,
        package: &DellUpdatePackage,
        base: Option<&String>,
    ) -> Result<FirmwareImageFileInfo, String> {
        unpack_archive::check_relative_path(&package.path)?;
        if package.checksums.is_empty() && self.origin.starts_with("http://") {
            return Err("the catalog has no checksum for it, which http:// needs".to_owned());
        }
        let folder = split_path(self.name).0;
        let why = match self.source.fetch_file(&format!("{folder}{}", package.path)).await {
            Ok(file) => return Ok(file),
            Err(why) => why,
        };
        if let Ok(file) =
            self.source.fetch_file(&format!("{folder}{}", split_path(&package.path).1)).await
        {
            return Ok(file);
        }
        match base.map(|base| base.trim_end_matches('/')) {
            None => Err(format!("{why}; `download: true` fetches what is missing")),
            Some("") => Err(format!("{why}, and the catalog has no baseLocation")),
            Some(base) => {
                let url =
                    format!("https://{}/{}", base.trim_start_matches("https://"), package.path);
                FirmwareImportSource::for_web_server(&url)?.fetch_file(&url).await
            }
        }
    }

    fn verify_and_add_image(
        &self,
        mut package: DellUpdatePackage,
        file: &FirmwareImageFileInfo,
        loaded: &mut FirmwareImportResult,
    ) -> Result<(), String> {
        if let Some(bytes) = package.bytes.filter(|bytes| *bytes != file.bytes) {
            return Err(format!("its size is {} bytes, and the catalog says {bytes}", file.bytes));
        }
        let is_intact = match package.checksums.first() {
            Some(DellPackageChecksum::Sha256(sum)) => *sum == file.sha256,
            Some(md5 @ DellPackageChecksum::Md5(_)) => *md5 == md5_of(file)?,
            None => true,
        };
        if !is_intact {
            return Err(
                "its checksum is not the one in the catalog; fetch the file again".to_owned()
            );
        }
        package.fields["catalog"] = json!(self.origin);
        loaded.warn(&package.name, package.warnings);
        add_image(loaded, package.name, package.fields, file)
    }
}

fn md5_of(file: &FirmwareImageFileInfo) -> Result<DellPackageChecksum, String> {
    let hash = || -> std::io::Result<DellPackageChecksum> {
        let mut spooled = std::fs::File::open(&file.sha256)?;
        let mut hash = Md5::new();
        let mut buffer = vec![0; 1 << 16];
        loop {
            match spooled.read(&mut buffer)? {
                0 => return Ok(DellPackageChecksum::Md5(hex(&hash.finalize()))),
                count => hash.update(&buffer[..count]),
            }
        }
    };
    hash().map_err(|error| error.to_string())
}
