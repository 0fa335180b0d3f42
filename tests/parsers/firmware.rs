//! The descriptions of firmware images, in Tiebeam's format and in the makers'.

use super::driver::{Parser, file, text};
use serde_json::Value;
use tiebeam_devices::firmware::dell_catalog::parse_package;
use tiebeam_devices::firmware::hpe_fwpkg::parse_fwpkg_description;
use tiebeam_devices::firmware::image::FirmwareImageMetadata;
use tiebeam_devices::firmware::image_description_parser::parse_image_descriptions;
use tiebeam_devices::firmware::version_ordering::FirmwareVersionSortKey;

const DESCRIPTIONS: [&str; 2] = [
    r#"{"images": [{"name": "bios", "file": "a.bin", "component": "bios", "version": "2.4",
"fits": {"ids": 159}, "needs": {"from": "1.8", "power": ["On"]}, "wait_s": 30}]}"#,
    r#"{"fileName": "b.bin", "firmwareVersion": "v1.6", "semanticFirmwareVersion": "1.6.0",
"manufacturer": "acme", "models": [425], "target": "BMC", "waitTimeAfterRebootSeconds": 5}"#,
];
const HPE_PACKAGE: &str = r#"{"UpdatableBy": ["Bmc"], "Devices": {"Device": [{
"DeviceName": "System ROM", "Target": "t1", "Version": "2.52", "MinimumActiveVersion": "1.4",
"FirmwareImages": [{"FileName": "rom.bin", "DirectFlashOk": true, "DelayAfterInstallSec": 9}]}]}}"#;
const DELL_CATALOG: &str = r#"<Manifest><SoftwareComponent packageID="A1" packageType="LW64"
path="a\b.exe" size="1024" hashMD5="AB" vendorVersion="2.4" dateTime="2026-03-04T05:06:07Z">
<ComponentType value="FRMW"/><Category value="NI"/><SupportedDevices><Device componentID="159">
<PCIInfo deviceID="1F"/></Device></SupportedDevices><SupportedSystems><Brand><Model systemID="7C">
<Display><![CDATA[R1/R2]]></Display></Model></Brand></SupportedSystems>
</SoftwareComponent></Manifest>"#;

pub fn parsers() -> Vec<Parser> {
    vec![
        Parser::new(
            "firmware description",
            |input| parse_image_descriptions(input).is_ok(),
            &DESCRIPTIONS,
        ),
        Parser::new("HPE package", read_hpe_package, &[HPE_PACKAGE]),
        Parser::new("Dell catalog", read_dell_catalog, &[DELL_CATALOG]),
        Parser::new(
            "firmware version",
            |input| FirmwareVersionSortKey::parse(&text(input)).is_some(),
            &["U30 v2.40 (03/04/2026)", "1.6.19-5", "20"],
        ),
    ]
}

fn read_hpe_package(input: &[u8]) -> bool {
    serde_json::from_slice::<Value>(input).is_ok_and(|all| parse_fwpkg_description(&all).is_ok())
}

fn read_dell_catalog(input: &[u8]) -> bool {
    let mut has_image = false;
    let path = file("Catalog.xml", input);
    let root = tiebeamd_probe::for_each_root_child(path, "Manifest", |component| {
        has_image |= parse_package(&component)
            .is_some_and(|package| FirmwareImageMetadata::parse(&package.fields).is_ok());
    });
    root.is_ok() && has_image
}
