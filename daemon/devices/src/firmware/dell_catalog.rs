//! Converts a `SoftwareComponent` of Dell's `Catalog.xml` into the fields of an image.

use super::image::FirmwareComponentKind;
use super::version_ordering::is_at_least;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use tiebeam_core::config::tree::merge_patch;
use tiebeam_proto::time::Time;

const IDRAC_ID: &str = "25227";
const CPLD_ID: &str = "27763";
const PCI_KEYS: [&str; 4] = ["vendorID", "deviceID", "subVendorID", "subDeviceID"];
/// Maps keywords in the catalog's `LUCategory` and `Category` elements, and the short codes of
/// `Category`, to component kinds. The first match wins.
const CATEGORIES: [(FirmwareComponentKind, &[&str]); 5] = [
    (FirmwareComponentKind::Cpld, &["cpld", "fpga"]),
    (FirmwareComponentKind::Backplane, &["backplane"]),
    (FirmwareComponentKind::Psu, &["power", "psu", "ps"]),
    (FirmwareComponentKind::Raid, &["raid", "sf"]),
    (FirmwareComponentKind::Nic, &["network", "ethernet", "fibre", "infiniband", "ni"]),
];

/// An XML element without its namespace.
#[derive(Clone, Debug, Default)]
pub struct XmlElement {
    /// The local name.
    pub name: String,
    /// The attribute values, keyed by local name.
    pub attributes: BTreeMap<String, String>,
    /// The character data directly in the element.
    pub text: String,
    /// The direct child elements.
    pub children: Vec<XmlElement>,
}

impl XmlElement {
    /// An attribute's value; empty if there is none.
    pub fn attribute(&self, name: &str) -> &str {
        self.attributes.get(name).map_or("", |value| value.trim())
    }

    /// The elements at a path such as `SupportedSystems/Brand/Model`.
    fn find_all(&self, path: &str) -> Vec<&XmlElement> {
        path.split('/').fold(vec![self], |parents, name| {
            let children = parents.into_iter().flat_map(|parent| &parent.children);
            children.filter(|child| child.name == name).collect()
        })
    }

    /// The attribute `value` of a child.
    fn child_value_attribute(&self, child: &str) -> &str {
        self.find_all(child).first().map_or("", |child| child.attribute("value"))
    }
}

/// A package's checksum, in hex and lower case.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DellPackageChecksum {
    /// The digest in newer catalogs.
    Sha256(String),
    /// The only digest in older catalogs.
    Md5(String),
}

/// An update package that an iDRAC can install.
#[derive(Clone, Debug)]
pub struct DellUpdatePackage {
    /// The name of the firmware image that is created from the package.
    pub name: String,
    /// The file's path, relative to the catalog's directory.
    pub path: String,
    /// The file size, if the catalog lists it.
    pub bytes: Option<u64>,
    /// The checksums that the catalog has, the strongest first.
    pub checksums: Vec<DellPackageChecksum>,
    /// Whether this is a 32-bit package. Many releases also have a 64-bit package.
    pub is_32_bit: bool,
    /// Whether the package holds tools, such as a driver pack or diagnostics, rather than firmware.
    pub is_tool: bool,
    /// The image's fields, except `file`.
    pub fields: Value,
    /// The limits in the catalog that `fields` cannot express.
    pub warnings: Vec<String>,
}

/// Whether a `SoftwareComponent` is a package that only Linux can install.
pub fn is_for_linux(component: &XmlElement) -> bool {
    component.attribute("packageType").starts_with("LL")
}

/// Parses a catalog's `SoftwareComponent` element; `None` for drivers and for packages that only
/// Linux can install.
pub fn parse_package(component: &XmlElement) -> Option<DellUpdatePackage> {
    let package_type = component.attribute("packageType");
    let kind = component.child_value_attribute("ComponentType");
    if !["LW64", "LWXP"].contains(&package_type) || !["BIOS", "FRMW", "APAC"].contains(&kind) {
        return None;
    }
    let (prerequisites, warnings) = parse_dependencies(component);
    Some(DellUpdatePackage {
        name: format!("dell-{}", component.attribute("packageID").to_lowercase()),
        path: component.attribute("path").replace('\\', "/"),
        bytes: component.attribute("size").parse().ok(),
        checksums: parse_checksums(component),
        is_32_bit: package_type == "LWXP",
        is_tool: kind == "APAC",
        fields: build_image_fields(component, &prerequisites),
        warnings,
    })
}

/// The oldest allowed version for each component id, and a warning for each other dependency.
fn parse_dependencies(component: &XmlElement) -> (BTreeMap<&str, &str>, Vec<String>) {
    let mut versions = BTreeMap::new();
    let mut warnings = Vec::new();
    let devices = component.find_all("SupportedDevices/Device");
    let children = devices.iter().flat_map(|device| &device.children);
    for dependency in children.filter(|child| child.name.ends_with("Dependency")) {
        let id = dependency.attribute("componentID");
        let version = dependency.attribute("version");
        let kind = &dependency.name;
        let binds_idrac = kind == "Dependency"
            && dependency.attribute("context") != "OS"
            && dependency.attribute("componentType") != "DRVR";
        if ["", "0"].contains(&id) || version.is_empty() {
            warnings.push(format!("a {kind} without componentID or version is ignored"));
        } else if !binds_idrac {
            warnings.push(format!("the {kind} on {id} {version} is ignored: no iDRAC needs it"));
        } else if versions.get(id).is_none_or(|known: &&str| is_at_least(version, known)) {
            versions.insert(id, version);
        }
    }
    (versions, warnings)
}

fn parse_checksums(component: &XmlElement) -> Vec<DellPackageChecksum> {
    let nested = component.find_all("Cryptography/Hash");
    let nested = nested.iter().map(|hash| (hash.attribute("algorithm"), hash.text.trim()));
    let given = nested.chain([
        (component.attribute("hashAlgorithm"), component.attribute("hash")),
        ("MD5", component.attribute("hashMD5")),
    ]);
    let mut checksums: Vec<DellPackageChecksum> = given
        .filter(|(_, hex)| !hex.is_empty())
        .filter_map(|(algorithm, hex)| match algorithm.to_uppercase().replace('-', "").as_str() {
            "SHA256" => Some(DellPackageChecksum::Sha256(hex.to_lowercase())),
            "MD5" => Some(DellPackageChecksum::Md5(hex.to_lowercase())),
            _ => None,
        })
        .collect();
    checksums.sort_by_key(|checksum| matches!(checksum, DellPackageChecksum::Md5(_)));
    checksums
}

fn build_image_fields(component: &XmlElement, prerequisites: &BTreeMap<&str, &str>) -> Value {
    let devices = component.find_all("SupportedDevices/Device");
    let ids = devices.iter().map(|device| device.attribute("componentID"));
    let ids: BTreeSet<&str> = ids.filter(|id| !["", "0"].contains(id)).collect();
    let kind = classify_component(component, &ids);
    let is_bmc = kind == FirmwareComponentKind::Bmc;
    let needs_restart = component.attribute("rebootRequired").eq_ignore_ascii_case("true");
    let has_rollback =
        !component.find_all("SupportedDevices/Device/RollbackInformation").is_empty();
    let keeps_previous =
        has_rollback || !matches!(kind, FirmwareComponentKind::Cpld | FirmwareComponentKind::Other);
    let updates = component.find_all("FMPWrappers/FMPWrapperInformation/Update");
    let forbids_rollback =
        updates.iter().any(|update| ["false", "0"].contains(&update.attribute("rollback")));
    let released = Time::parse(component.attribute("dateTime"));
    let fields = json!({
        "component": kind,
        "version": component.attribute("vendorVersion"),
        "released": released.map(|time| time.to_string()),
        "fits": build_match_patterns(component, ids),
        "restart": (!is_bmc).then_some("host"),
        "restart_if_staged": (!is_bmc && !needs_restart).then_some(true),
        "evacuate": is_bmc.then_some(false),
        "bmc_keeps_previous": (keeps_previous && !forbids_rollback).then_some(true),
        "needs": (!prerequisites.is_empty()).then(|| json!({"versions": prerequisites})),
    });
    merge_patch(None, &fields)
}

fn build_match_patterns(component: &XmlElement, ids: BTreeSet<&str>) -> Value {
    let models = component.find_all("SupportedSystems/Brand/Model");
    let number = |model: &&XmlElement| u32::from_str_radix(model.attribute("systemID"), 16).ok();
    let systems = models.iter().filter_map(number).map(|id| format!("{id:04X}"));
    // One entry may name several models: "R320/NX400".
    let displays = models.iter().flat_map(|model| model.find_all("Display"));
    let names = displays.flat_map(|display| display.text.split('/')).map(str::trim);
    let names = names.filter(|name| !name.is_empty()).map(|name| format!("* {name}"));
    let pci = component.find_all("SupportedDevices/Device/PCIInfo");
    let pci = pci.iter().filter(|info| !info.attribute("deviceID").is_empty()).map(|info| {
        let pattern = |key| Some(info.attribute(key)).filter(|id| !id.is_empty());
        PCI_KEYS.map(|key| pattern(key).map_or("*".to_owned(), |id| format!("{id:0>4}"))).join(":")
    });
    let list = |all: BTreeSet<String>| (!all.is_empty()).then_some(all);
    json!({
        "makers": ["Dell*"],
        "systems": list(systems.collect()),
        "models": list(names.collect()),
        "ids": list(ids.into_iter().map(str::to_owned).collect()),
        "pci": list(pci.collect()),
    })
}

fn classify_component(component: &XmlElement, ids: &BTreeSet<&str>) -> FirmwareComponentKind {
    if component.child_value_attribute("ComponentType") == "BIOS" {
        return FirmwareComponentKind::Bios;
    }
    if ids.contains(IDRAC_ID) {
        return FirmwareComponentKind::Bmc;
    }
    if ids.contains(CPLD_ID) {
        return FirmwareComponentKind::Cpld;
    }
    let mut words = String::new();
    for category in ["LUCategory", "Category"].into_iter().flat_map(|name| component.find_all(name))
    {
        let displays =
            category.find_all("Display").into_iter().map(|display| display.text.as_str());
        displays.chain([category.attribute("value")]).for_each(|text| words.extend([text, " "]));
    }
    let words = words.to_lowercase();
    let has = |sign: &&str| words.split(|c: char| !c.is_alphanumeric()).any(|word| word == *sign);
    let found = CATEGORIES.iter().find(|(_, signs)| signs.iter().any(has));
    found.map_or(FirmwareComponentKind::Other, |(component, _)| *component)
}
