//! IPMI through the program `ipmitool`.
//!
//! `ipmitool` prints the same message for a wrong password and for a dead BMC, and takes 20 s to
//! give up on a dead BMC. This module therefore first checks with an unauthenticated request that
//! the BMC responds.

use super::{BmcOperation, BmcOperationContext, BmcOperationReport};
use crate::concurrency_limits::with_socket_permit;
use crate::subprocess::{self, OUTPUT_BYTES_MAX, SubprocessOutput};
use crate::{action_deadline, net};
use std::net::SocketAddr;
use std::time::Duration;
use tiebeam_devices::check::{self, Failure, FailureKind};
use tiebeam_devices::config::{HardwareIdentity, Pins};
use tiebeam_devices::event_log::{self, EventLog};
use tiebeam_devices::probe_action_request::{
    BMC_RESPONSE_S, BmcPowerAction, BootOverride, BootOverrideReport,
};
use tiebeam_devices::probe_protocol::BmcComputerSystem;
use tokio::net::UdpSocket;

/// "Get Channel Authentication Capabilities" outside a session: RMCP header, session header, and
/// the message with its two checksums.
const PRESENCE_REQUEST: [u8; 23] =
    [6, 0, 0xff, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 9, 0x20, 0x18, 0xc8, 0x81, 0, 0x38, 0x8e, 4, 0xb5];
/// The IPMI cipher suites to try, strongest first. Each is passed to `ipmitool` explicitly, because
/// its own search for a cipher suite can take 10 s.
const CIPHERS: [u8; 2] = [17, 3];
/// The timeout of one `ipmitool` call, as a multiple of the BMC's response timeout (the setting
/// `bmc.answer_s`). One call needs several round trips.
const EXCHANGES: u32 = 4;
/// `ipmitool` asks for every entry of the log, also for those that it does not print.
const EVENT_LOG_TIMEOUT: Duration = Duration::from_secs(55);
/// "Set System Boot Options", section 28.12 of IPMI 2.0.
const SET_BOOT_OPTION: [&str; 3] = ["raw", "0x00", "0x08"];

/// The boot option 5. Its first byte has the three bits below, and its second the device.
type BootFlags = [u8; 5];
const VALID: u8 = 0x80;
const PERSISTENT: u8 = 0x40;
const UEFI: u8 = 0x20;
const PXE: u8 = 0x04;

/// Checks that a BMC responds at `address`.
pub async fn check_bmc_responds(address: SocketAddr) -> Result<(), Failure> {
    with_socket_permit(async {
        let any = if address.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
        let socket = UdpSocket::bind(any).await.map_err(|error| net::local_send_failure(&error))?;
        let is_rmcp = |packet: &[u8]| packet.starts_with(&PRESENCE_REQUEST[..2]);
        match net::send_datagram_and_await_reply(&socket, (address, &PRESENCE_REQUEST), is_rmcp)
            .await?
        {
            true => Ok(()),
            false => Err(FailureKind::Silent.into_failure("the BMC does not answer IPMI")),
        }
    })
    .await
}

/// Performs one BMC operation over IPMI.
pub async fn run_operation(
    mut conversation: BmcOperationContext<'_>,
) -> Result<BmcOperationReport, Failure> {
    if !conversation.login.ipmi {
        return Err(FailureKind::Failed.into_failure("the credential does not say `ipmi: true`"));
    }
    check_bmc_responds(conversation.address).await?;
    let (cipher, power) = read_power_state(&mut conversation).await?;
    let mut system = BmcComputerSystem {
        power: Some(power.resulting_power_state().to_owned()),
        ..BmcComputerSystem::default()
    };
    if conversation.operation != BmcOperation::ReadStatus {
        system.is = read_identity(&conversation, cipher).await?;
        conversation.check_identity(&system)?;
    }
    let mut sent = String::new();
    if let BmcOperation::Switch { to, needed_s } = conversation.operation {
        let word = match to {
            BmcPowerAction::SoftOff => "soft",
            BmcPowerAction::Reset => "reset",
            BmcPowerAction::On | BmcPowerAction::Off => to.resulting_power_state(),
        };
        action_deadline::ensure_time_left(needed_s)?;
        let ended = run_ipmitool(&conversation, cipher, &["chassis", "power", word]).await?;
        if ended.errors.contains("Insufficient privilege") {
            return Err(FailureKind::Refused.into_failure(ended.last_error_line()));
        }
        sent = check::sanitize_line(&format!("power {word}: {}{}", ended.output, ended.errors));
    }
    let mut report = BmcOperationReport::default();
    match conversation.operation {
        BmcOperation::Boot(change) => {
            report.boot = change_boot(&conversation, cipher, change).await?
        }
        BmcOperation::EventLog(query) => {
            report.event_log = Some(read_event_log(&conversation, cipher, query).await?)
        }
        _ => {}
    }
    Ok(BmcOperationReport {
        pins: Pins { cipher: Some(cipher), ..Pins::default() },
        systems: vec![system],
        sent,
        ..report
    })
}

/// Sends raw bytes, because `chassis bootdev` drops flags in some versions of `ipmitool`.
async fn change_boot(
    conversation: &BmcOperationContext<'_>,
    cipher: u8,
    change: &BootOverride,
) -> Result<BootOverrideReport, Failure> {
    action_deadline::ensure_time_left(BMC_RESPONSE_S)?;
    let present = read_boot_flags(conversation, cipher).await?;
    let is_unused = present.as_ref().is_ok_and(is_one_network_boot);
    let mut report = BootOverrideReport::default();
    let flags = match change {
        BootOverride::Network { uefi } => {
            let previous = present.ok().filter(|it| it[0] & VALID != 0 && !is_unused);
            report.previous = previous.filter(|it| it[1..] != [0; 4]).map(|it| it.to_vec().into());
            [if *uefi == Some(false) { VALID } else { VALID | UEFI }, PXE, 0, 0, 0]
        }
        BootOverride::Verify => {
            let gone = (!is_unused).then(|| "the BMC no longer shows it".to_owned());
            return Ok(BootOverrideReport { failure: present.err().or(gone), ..report });
        }
        BootOverride::Revert { previous, always, .. } => {
            let previous = previous.clone().and_then(|it| serde_json::from_value(it).ok());
            let still_holds = |it: &BootFlags| it[0] & PERSISTENT != 0 || is_unused || *always;
            previous.filter(still_holds).unwrap_or_default()
        }
    };
    if matches!(change, BootOverride::Network { .. }) {
        // Without this option, the override ends after 60 s, or at a restart that is not by IPMI.
        // Not every BMC has the option, so its status is ignored.
        let keep = [&SET_BOOT_OPTION[..], &["0x03", "0x0a"]].concat();
        run_ipmitool(conversation, cipher, &keep).await?;
    }
    let flags = flags.map(|byte| format!("{byte:#04x}"));
    let set = [&SET_BOOT_OPTION[..], &["0x05"], &flags.each_ref().map(String::as_str)].concat();
    let ended = run_ipmitool(conversation, cipher, &set).await?;
    let failure = (ended.status != Some(0)).then(|| ipmitool_failure(&ended).why);
    Ok(BootOverrideReport { is_unconfirmed: failure.is_some(), failure, ..report })
}

fn is_one_network_boot(flags: &BootFlags) -> bool {
    flags[0] & (VALID | PERSISTENT) == VALID && flags[1] == PXE
}

/// The inner error says why the BMC has not told its flags.
async fn read_boot_flags(
    conversation: &BmcOperationContext<'_>,
    cipher: u8,
) -> Result<Result<BootFlags, String>, Failure> {
    let get_boot_flags = ["raw", "0x00", "0x09", "0x05", "0x00", "0x00"];
    let ended = run_ipmitool(conversation, cipher, &get_boot_flags).await?;
    // The answer begins with a version and the option's number.
    let words = ended.output.split_whitespace().skip(2).take(5);
    let bytes = Vec::from_iter(words.map_while(|hex| u8::from_str_radix(hex, 16).ok()));
    Ok(bytes.try_into().map_err(|_| ipmitool_failure(&ended).why))
}

async fn read_event_log(
    conversation: &BmcOperationContext<'_>,
    cipher: u8,
    query: &event_log::Query,
) -> Result<EventLog, Failure> {
    let log = "SEL".to_owned();
    if query.log.as_ref().is_some_and(|name| !name.eq_ignore_ascii_case(&log)) {
        return Err(FailureKind::Failed.into_failure("`log`: IPMI has only SEL"));
    }
    let count = query.limit.to_string();
    // `elist` would name the sensors, but it writes to a BMC whose list of sensors is empty.
    let ended = run_ipmitool(conversation, cipher, &["sel", "list", "last", &count]).await?;
    // `ipmitool` ends with 0 if the BMC fails halfway, and the newest entries are then missing.
    if ended.status != Some(0) || ended.errors.contains("Get SEL Entry") {
        return Err(ipmitool_failure(&ended));
    }
    let rows = ended.output.lines().rev().filter_map(event_log::Entry::from_ipmitool);
    Ok(EventLog { logs: vec![log.clone()], log, rows: rows.take(query.limit).collect() })
}

fn ipmitool_failure(ended: &SubprocessOutput) -> Failure {
    let why = if ended.timed_out { "no answer in time" } else { ended.last_error_line() };
    FailureKind::Failed.into_failure(format!("ipmitool: {why}"))
}

async fn run_ipmitool(
    conversation: &BmcOperationContext<'_>,
    cipher: u8,
    args: &[&str],
) -> Result<SubprocessOutput, Failure> {
    let BmcOperationContext { address, login, operation: purpose, .. } = conversation;
    // Request the lowest privilege level that suffices, so that a read-only account can still poll.
    let level = if purpose.changes_device() { "OPERATOR" } else { "USER" };
    let mut command = subprocess::new_command("ipmitool");
    command.env("TZ", "UTC");
    command.args(["-I", "lanplus", "-C", &cipher.to_string(), "-L", level]);
    let wait_s = conversation.bmc.answer_s.unwrap_or(1).max(1);
    command.args(["-N", &wait_s.to_string(), "-R", "2"]);
    command.args(["-H", &address.ip().to_string(), "-p", &address.port().to_string()]);
    // Pass the password in the environment, because all users can see the arguments.
    command.args(["-U", &login.user, "-E"]).env("IPMI_PASSWORD", &login.secret).args(args);
    // Allow a multiple of the response timeout, because one `ipmitool` call needs several round
    // trips to log in and run its command.
    let limit = conversation.response_timeout().max(EXCHANGES * Duration::from_secs(wait_s.into()));
    let limit = if args.starts_with(&["sel"]) { EVENT_LOG_TIMEOUT } else { limit };
    subprocess::run_with_limits(command, limit, OUTPUT_BYTES_MAX).await
}

/// Reads the power state. Also returns the cipher suite with which the login succeeded.
async fn read_power_state(
    conversation: &mut BmcOperationContext<'_>,
) -> Result<(u8, BmcPowerAction), Failure> {
    conversation.check_login_allowed("")?;
    let pinned =
        conversation.target.pins.cipher.filter(|_| conversation.operation != BmcOperation::Trust);
    let others = CIPHERS.into_iter().filter(|cipher| Some(*cipher) != pinned);
    let mut ended = SubprocessOutput::default();
    for cipher in pinned.into_iter().chain(others) {
        // Pass `-v`, because only then does ipmitool report the step at which a login failed.
        ended = run_ipmitool(conversation, cipher, &["-v", "chassis", "power", "status"]).await?;
        let mut lines = ended.output.lines();
        let word = lines.find_map(|line| line.trim().strip_prefix("Chassis Power is "));
        if let Some(power) = word.and_then(BmcPowerAction::from_name) {
            conversation.state.logins.record_accepted(conversation.login, "");
            return Ok((cipher, power));
        }
        // Treat a timeout as a rejected cipher suite. If the BMC ignores a cipher suite, ipmitool
        // keeps retrying until after our timeout.
        let is_ignored = ended.timed_out.then_some(IpmiLoginFailure::Suite);
        if IpmiLoginFailure::from_stderr(&ended.errors).or(is_ignored)
            != Some(IpmiLoginFailure::Suite)
        {
            break;
        }
    }
    let login = conversation.login;
    Err(match IpmiLoginFailure::from_stderr(&ended.errors) {
        Some(IpmiLoginFailure::Denied) => conversation.state.logins.record_denied(login, "", ""),
        Some(IpmiLoginFailure::BmcKey) => FailureKind::Refused
            .into_failure("the BMC wants a BMC key (Kg); remove that key, or use `kind: redfish`"),
        Some(IpmiLoginFailure::Suite) if ended.errors.contains("Error in open session") => {
            FailureKind::Failed
                .into_failure("the BMC opens no session with the cipher suites 17 and 3")
        }
        Some(IpmiLoginFailure::Suite | IpmiLoginFailure::NoResponse) => FailureKind::Silent
            .into_failure("the BMC did not answer the login in time; see bmc.answer_s"),
        None if ended.timed_out => {
            FailureKind::Silent.into_failure("the BMC did not answer ipmitool in time")
        }
        None => FailureKind::Failed.into_failure(format!("ipmitool: {}", ended.errors.trim())),
    })
}

/// The step at which a login failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum IpmiLoginFailure {
    /// The BMC refused or ignored the cipher suite, before any password was tried.
    Suite,
    /// The BMC stopped responding during the login, after the cipher suite was negotiated.
    NoResponse,
    /// The user or the password is wrong.
    Denied,
    /// The password is correct, but the session key is wrong because the BMC requires a key (Kg).
    BmcKey,
}

impl IpmiLoginFailure {
    /// Parses the messages of `ipmitool -v`. Returns `None` if a session was opened or the BMC has
    /// no free session.
    fn from_stderr(errors: &str) -> Option<IpmiLoginFailure> {
        let has = |text: &str| errors.contains(text);
        // Check for a missing response first. If the BMC responds late, the response arrives during
        // ipmitool's next attempt, and ipmitool then also reports what looks like a wrong password.
        if has("no response from RAKP") || has("Unexpected RAKP") {
            Some(IpmiLoginFailure::NoResponse)
        } else if !has("Unable to establish") || has("insufficient resources") {
            None
        } else if has("RAKP 4 message has invalid integrity") {
            Some(IpmiLoginFailure::BmcKey)
        } else if has("RAKP 2 HMAC is invalid") || has("message indicates an error") {
            Some(IpmiLoginFailure::Denied)
        } else {
            Some(IpmiLoginFailure::Suite)
        }
    }
}

/// The machine's identity, from the BMC's system GUID and inventory.
async fn read_identity(
    conversation: &BmcOperationContext<'_>,
    cipher: u8,
) -> Result<HardwareIdentity, Failure> {
    let guid = run_ipmitool(conversation, cipher, &["raw", "0x06", "0x37"]).await?;
    let inventory = run_ipmitool(conversation, cipher, &["fru", "print", "0"]).await?;
    if guid.timed_out || guid.errors.contains("Unable to establish") {
        return Err(
            FailureKind::Silent.into_failure("the BMC did not say which machine it manages")
        );
    }
    let field = |name: &str| {
        let mut pairs = inventory.output.lines().filter_map(|line| line.split_once(':'));
        let value =
            pairs.find(|(key, _)| key.trim() == name).map(|(_, value)| check::sanitize_line(value));
        value.filter(|value| !value.is_empty())
    };
    let bytes = guid.output.split_whitespace().filter_map(|hex| u8::from_str_radix(hex, 16).ok());
    // Most BMCs send the UUID in the byte order of SMBIOS. Decoding it in that order gives the UUID
    // that Linux shows.
    let uuid = uuid::Uuid::from_slice_le(&bytes.collect::<Vec<_>>()).ok();
    Ok(HardwareIdentity {
        maker: field("Product Manufacturer"),
        model: field("Product Name"),
        serial: field("Product Serial"),
        uuid: uuid.filter(|uuid| !uuid.is_nil()).map(|uuid| uuid.to_string()),
    })
}
