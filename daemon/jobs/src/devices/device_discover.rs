//! `device_discover`: scans network addresses for Redfish BMCs.

use super::register_discovered::{DeviceDiscoveryOutput, DiscoveredRedfishSystem};
use super::result_summary::MultiDeviceResultSummary;
use super::{probe_requests, register_discovered, shared_params};
use crate::framework::params::{Strings, params};
use crate::{Job, JobError, Run};
use futures_util::{StreamExt, stream};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tiebeam_core::job::declaration::{Declaration, Params};
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_core::{State, feature_level};
use tiebeam_devices::check::kind::CheckKind;
use tiebeam_devices::config::{BmcProtocol, BmcSettings, Device, Target};
use tiebeam_devices::network_address::{self, ValidatedNetworkAddress};
use tiebeam_devices::probe_protocol::{
    BmcComputerSystem, DeviceCheckReport, DevicePollRequest, DeviceProbeOperation,
};
use tiebeam_devices::registry::{DeviceRegistry, find_entry};
use tiebeam_proto::RpcError;

/// Maximum number of credentials to try, because BMCs lock out an address after a few wrong
/// passwords.
const CREDENTIALS_MAX: usize = 3;
/// Timeout in seconds for probing one address. The BMC of a blade enclosure needs about twenty slow
/// requests.
const ADDRESS_TIMEOUT_S: u64 = 120;

params! { struct Args<'a> {
    /// up to 4096 addresses to scan: names, or ranges such as 10.2.0.0/24 or 10.2.0.[1-40]
    addresses: Strings<'a> = mandatory(Lines);
    /// up to three credentials, in the order in which to try them
    credentials: Strings<'a> = mandatory(Lines);
    /// register the new machines and pin their keys (default: false)
    add: bool = optional(Bool);
    /// the profile for the added devices
    profile: Option<&'a str> = optional(Line);
    /// the name pattern for added devices, with {ip} or {serial} (default: bmc-{ip})
    names: Option<&'a str> = optional(Line);
    /// the port for addresses that have none (default: 443)
    port: Option<i64> = optional(Int).with_range(1, 65_535);
    /// how many addresses to probe at once (default: 20)
    at_once: Option<i64> = optional(Int).with_range(1, 128);
    /// the nodes that can reach the network (default: the master)
    via: Strings<'a> = optional(Nodes);
}}

pub(crate) static JOB: Job = Job {
    declaration: Declaration {
        name: "device_discover",
        group: "devices",
        summary: "Scan addresses for Redfish BMCs",
        description: "Sends passwords only to addresses where Redfish responds over TLS, and \
            never to a pinned BMC whose key has changed. Returns the host lists `{found, \
            refused, changed, silent, failed, why, summary}`, and `systems` with one row per \
            computer.",
        params: Args::PARAMS,
        examples: &[r#"{"addresses": "127.0.0.[1-2]", "credentials": ["bmc-a"]}"#],
        state_check: |state, _, params| check_params(state, params),
        since_level: feature_level::DEVICES,
        ..Declaration::ACT
    },
    run: |run| Box::pin(device_discover(run)),
};

fn parse_addresses(params: &Params) -> Result<Vec<ValidatedNetworkAddress>, RpcError> {
    let all = network_address::expand_addresses(&Args::read(params).addresses.to_vec());
    let all = all.map_err(|why| RpcError::invalid("addresses", why))?;
    let port = Args::read(params).port.and_then(|port| u16::try_from(port).ok());
    Ok(all.into_iter().map(|address| address.with_default_port(port)).collect())
}

fn check_params(state: &State, params: &Params) -> Result<(), RpcError> {
    let args = Args::read(params);
    parse_addresses(params)?;
    let names = args.credentials.to_vec();
    if !(1..=CREDENTIALS_MAX).contains(&names.len()) {
        return Err(RpcError::invalid("credentials", "name one to three: BMCs lock accounts"));
    }
    let DeviceRegistry { credentials: stored, profiles, .. } =
        DeviceRegistry::from_config(&state.config);
    args.profile
        .map(|profile| find_entry(&profiles, ("profile", "profile"), profile))
        .transpose()?;
    if !args.add
        && let Some(key) = args.profile.and(Some("profile")).or(args.names.and(Some("names")))
    {
        return Err(RpcError::invalid(key, "give `add: true`, too"));
    }
    names
        .iter()
        .try_for_each(|name| find_entry(&stored, ("credentials", "credential"), name).map(drop))
}

async fn device_discover(run: Run) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    if !args.add {
        return Ok(json!(scan_addresses(run).await?));
    }
    // Memoize the scan's result, because the job function runs again if the device registry changes
    // meanwhile. A second scan would try the passwords on every BMC again, and BMCs lock out a
    // client after a few wrong ones.
    let mut output = run.memoize_across_reruns("found", scan_addresses(run.clone())).await?;
    run.acquire_lock(PathLock::write("devices")).await?;
    register_discovered::register_discovered_systems(&run, &mut output)?;
    Ok(json!(output))
}

async fn scan_addresses(run: Run) -> Result<DeviceDiscoveryOutput, JobError> {
    let args = Args::read(run.params());
    let registry = DeviceRegistry::from_config(&run.state().config);
    let devices = devices_with_resolved_ips(&run, &registry).await?;
    let addresses = parse_addresses(run.params())?;
    let credentials = args.credentials.to_vec();
    let count = addresses.len();
    let logins = registry.credentials_by_names(&credentials);
    let question = DeviceProbeOperation::Discover(credentials);
    let base = DevicePollRequest {
        question,
        logins,
        timeout_s: ADDRESS_TIMEOUT_S,
        ..DevicePollRequest::default()
    };
    let at_once = args.at_once.and_then(|number| number.try_into().ok()).unwrap_or(20);
    let probes = addresses
        .into_iter()
        .map(|address| probe_address(&run, &base, build_probe_target(address, &devices)));
    let mut probes = stream::iter(probes).buffer_unordered(at_once);
    let mut findings = BTreeMap::new();
    while let Some(found) = probes.next().await {
        findings.extend(found?);
        let percent = u8::try_from(100 * findings.len() / count).unwrap_or(100);
        run.environment()
            .report_progress(percent, &format!("{} of {count} addresses", findings.len()));
    }
    let mut tally = MultiDeviceResultSummary::default();
    let mut rows = Vec::new();
    for (address, finding) in &findings {
        if !tally.add_failures(address, finding.failures()) {
            tally.add_device("found", address);
            rows.extend(
                finding
                    .systems
                    .iter()
                    .map(|one| build_discovered_system(address, finding, one, &devices)),
            );
        }
    }
    Ok(DeviceDiscoveryOutput {
        summary: tally.format_counts(),
        systems: rows,
        added: None,
        addresses: tally.host_lists(),
    })
}

/// The registered devices, plus a copy of each for every IP address that its BMC's host name
/// resolves to. The copies are needed because a scan reports IP addresses.
async fn devices_with_resolved_ips(
    run: &Run,
    registry: &DeviceRegistry,
) -> Result<Vec<Device>, JobError> {
    let mut devices = shared_params::selected_devices(registry, &Params::new())?;
    let bmc_as_host = |Device { entry, target }: &Device| {
        let name = target.name.clone();
        let address = target.bmc.as_ref()?.address.clone();
        Some(Device { entry: entry.clone(), target: Target { name, address, ..Target::default() } })
    };
    let hosts: Vec<Device> = devices.iter().filter_map(bmc_as_host).collect();
    let base = DevicePollRequest {
        question: DeviceProbeOperation::Machine,
        timeout_s: ADDRESS_TIMEOUT_S,
        ..DevicePollRequest::default()
    };
    for (name, found) in
        probe_requests::probe_devices(run, registry, &hosts, &base, &|_| Vec::new()).await
    {
        for ip in found.addresses {
            let mut device = registry.resolve_device(&name)?;
            device.target.bmc.iter_mut().for_each(|bmc| bmc.address.host = ip.to_string());
            devices.push(device);
        }
    }
    Ok(devices)
}

async fn probe_address(
    run: &Run,
    base: &DevicePollRequest,
    target: Target,
) -> Result<BTreeMap<String, DeviceCheckReport>, JobError> {
    let survey =
        DevicePollRequest { targets: vec![(target, vec![CheckKind::Bmc])], ..base.clone() };
    probe_requests::send_probe_request(run, &Args::read(run.params()).via.to_vec(), survey)
        .await
        .map_err(|failure| JobError::Failed(failure.why))
}

/// Builds the probe target for a scanned address. If a device is registered at that address, the
/// target carries the device's pinned BMC key.
fn build_probe_target(address: ValidatedNetworkAddress, devices: &[Device]) -> Target {
    let mut target = Target { name: address.to_string(), ..Target::default() };
    let address = address.with_default_port(Some(BmcProtocol::Redfish.default_port()));
    let is_there = |known: &&Target| known.bmc.as_ref().is_some_and(|bmc| bmc.address == address);
    let mut known = devices.iter().map(|device| &device.target).filter(is_there);
    target.pins.bmc = known.find_map(|known| known.pins.bmc.clone());
    Target { bmc: Some(BmcSettings { address, ..BmcSettings::default() }), ..target }
}

fn build_discovered_system(
    address: &str,
    finding: &DeviceCheckReport,
    system: &BmcComputerSystem,
    devices: &[Device],
) -> DiscoveredRedfishSystem {
    let here = ValidatedNetworkAddress::parse(address)
        .ok()
        .map(|a| a.with_default_port(Some(BmcProtocol::Redfish.default_port())));
    let is_same_device = |known: &&Target| {
        let Some(bmc) = &known.bmc else { return false };
        // Compare the hardware identity as well as the BMC's TLS key. Many BMCs of one vendor share
        // a key, so the key alone does not identify a device.
        let is_trusted = known.pins.bmc == finding.pins.bmc && known.is == system.is;
        (is_trusted || here.as_ref() == Some(&bmc.address))
            && (bmc.system.is_none() || bmc.system == system.system)
    };
    let device = devices.iter().map(|one| &one.target).find(is_same_device);
    DiscoveredRedfishSystem {
        address: address.to_owned(),
        pin: finding.pins.bmc.clone(),
        credential: finding.credential.clone(),
        device: device.map(|one| one.name.clone()),
        details: system.clone(),
    }
}
