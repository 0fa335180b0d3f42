//! IPMI, by the program `ipmitool`.
//!
//! `ipmitool` has one message for a wrong password and for a dead BMC, and needs 20 s for the
//! latter. So the BMC is first asked without a login.

use super::{BmcOperation, Conversation, Report};
use crate::limits::with_socket;
use crate::subprocess::{self, Ended, OUTPUT_BYTES_MAX};
use crate::{deadline, net};
use std::net::SocketAddr;
use std::time::Duration;
use tiebeam_devices::act::Power;
use tiebeam_devices::cell::{self, CheckFailure, CheckFailureKind};
use tiebeam_devices::entry::{MachineIdentity, Pins};
use tiebeam_devices::probe_protocol::System;
use tokio::net::UdpSocket;

/// "Get Channel Authentication Capabilities" outside a session: RMCP header, session header, and
/// the message with its two checksums.
const PRESENCE: [u8; 23] =
    [6, 0, 0xff, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 9, 0x20, 0x18, 0xc8, 0x81, 0, 0x38, 0x8e, 4, 0xb5];
/// Cipher suites, the stronger first. Without one `ipmitool` may search for 10 s.
const CIPHERS: [u8; 2] = [17, 3];
/// Times that one call of `ipmitool` may wait for `bmc.answer_s`.
const EXCHANGES: u32 = 4;

/// Whether a BMC answers there.
pub async fn presence(address: SocketAddr) -> Result<(), CheckFailure> {
    with_socket(async {
        let any = if address.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
        let socket = UdpSocket::bind(any).await.map_err(|error| net::unreachable(&error))?;
        let is_rmcp = |packet: &[u8]| packet.starts_with(&PRESENCE[..2]);
        match net::is_answered(&socket, (address, &PRESENCE), is_rmcp).await? {
            true => Ok(()),
            false => Err(CheckFailureKind::Silent.because("the BMC does not answer IPMI")),
        }
    })
    .await
}

/// Has one conversation.
pub async fn talk(mut conversation: Conversation<'_>) -> Result<Report, CheckFailure> {
    if !conversation.login.ipmi {
        return Err(CheckFailureKind::Failed.because("the credential does not say `ipmi: true`"));
    }
    presence(conversation.address).await?;
    let (cipher, power) = read_power(&mut conversation).await?;
    let mut system = System { power: Some(power.as_str().to_owned()), ..System::default() };
    if conversation.purpose != BmcOperation::Glance {
        system.is = identity(&conversation, cipher).await?;
        conversation.check_identity(&system)?;
    }
    let mut sent = String::new();
    if let BmcOperation::Switch { to, needed_s } = conversation.purpose {
        let word = match to {
            Power::SoftOff => "soft",
            Power::Reset => "reset",
            Power::On | Power::Off => to.as_str(),
        };
        deadline::check(needed_s)?;
        let ended = ipmitool(&conversation, cipher, &["chassis", "power", word]).await?;
        if ended.errors.contains("Insufficient privilege") {
            return Err(CheckFailureKind::Refused.because(ended.complaint()));
        }
        sent = cell::line(&format!("power {word}: {}{}", ended.output, ended.errors));
    }
    Ok(Report {
        pins: Pins { cipher: Some(cipher), ..Pins::default() },
        systems: vec![system],
        sent,
        ..Report::default()
    })
}

async fn ipmitool(
    conversation: &Conversation<'_>,
    cipher: u8,
    words: &[&str],
) -> Result<Ended, CheckFailure> {
    let Conversation { address, login, purpose, .. } = conversation;
    // The least level that the words need, so an account that may only read works for looks.
    let level = if matches!(purpose, BmcOperation::Switch { .. }) { "OPERATOR" } else { "USER" };
    let mut command = subprocess::command("ipmitool");
    command.args(["-I", "lanplus", "-C", &cipher.to_string(), "-L", level]);
    let wait_s = conversation.bmc.answer_s.unwrap_or(1).max(1);
    command.args(["-N", &wait_s.to_string(), "-R", "2"]);
    command.args(["-H", &address.ip().to_string(), "-p", &address.port().to_string()]);
    // Arguments are for all users to see; the environment is not.
    command.args(["-U", &login.user, "-E"]).env("IPMI_PASSWORD", &login.secret).args(words);
    // A login and one command are several exchanges, each of which may be slow.
    let limit = conversation.answer_time().max(EXCHANGES * Duration::from_secs(wait_s.into()));
    subprocess::run(command, limit, OUTPUT_BYTES_MAX).await
}

/// The power, and the cipher suite with which the login worked.
async fn read_power(conversation: &mut Conversation<'_>) -> Result<(u8, Power), CheckFailure> {
    conversation.may_log_in("")?;
    let noted =
        conversation.target.pins.cipher.filter(|_| conversation.purpose != BmcOperation::Trust);
    let others = CIPHERS.into_iter().filter(|cipher| Some(*cipher) != noted);
    let mut ended = Ended::default();
    for cipher in noted.into_iter().chain(others) {
        // Only with -v does ipmitool say at which step a login failed.
        ended = ipmitool(conversation, cipher, &["-v", "chassis", "power", "status"]).await?;
        let mut lines = ended.output.lines();
        let word = lines.find_map(|line| line.trim().strip_prefix("Chassis Power is "));
        if let Some(power) = word.and_then(Power::named) {
            conversation.memory.logins.note_accepted(conversation.login, "");
            return Ok((cipher, power));
        }
        // ipmitool repeats a suite that the BMC ignores for longer than its time limit.
        let is_ignored = ended.is_late.then_some(LoginFailure::Suite);
        if LoginFailure::of(&ended.errors).or(is_ignored) != Some(LoginFailure::Suite) {
            break;
        }
    }
    let login = conversation.login;
    Err(match LoginFailure::of(&ended.errors) {
        Some(LoginFailure::Denied) => conversation.memory.logins.note_denied(login, "", ""),
        Some(LoginFailure::BmcKey) => CheckFailureKind::Refused
            .because("the BMC wants a BMC key (Kg); remove that key, or use `kind: redfish`"),
        Some(LoginFailure::Suite) if ended.errors.contains("Error in open session") => {
            CheckFailureKind::Failed
                .because("the BMC opens no session with the cipher suites 17 and 3")
        }
        Some(LoginFailure::Suite | LoginFailure::Late) => CheckFailureKind::Silent
            .because("the BMC did not answer the login in time; see bmc.answer_s"),
        None if ended.is_late => {
            CheckFailureKind::Silent.because("the BMC did not answer ipmitool in time")
        }
        None => CheckFailureKind::Failed.because(format!("ipmitool: {}", ended.errors.trim())),
    })
}

/// The step at which a login failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LoginFailure {
    /// The BMC refused or ignored the cipher suite, before any password was tried.
    Suite,
    /// The BMC did not answer a later step.
    Late,
    /// The user or the password is wrong.
    Denied,
    /// The password is right, and the session's key is not.
    BmcKey,
}

impl LoginFailure {
    /// Reads the messages of `ipmitool -v`. `None` if a session was opened, or the BMC has no room.
    fn of(errors: &str) -> Option<LoginFailure> {
        let has = |text: &str| errors.contains(text);
        // A late answer arrives during the next try, and fails there like a wrong password.
        if has("no response from RAKP") || has("Unexpected RAKP") {
            Some(LoginFailure::Late)
        } else if !has("Unable to establish") || has("insufficient resources") {
            None
        } else if has("RAKP 4 message has invalid integrity") {
            Some(LoginFailure::BmcKey)
        } else if has("RAKP 2 HMAC is invalid") || has("message indicates an error") {
            Some(LoginFailure::Denied)
        } else {
            Some(LoginFailure::Suite)
        }
    }
}

/// The machine's identity, from the BMC's system GUID and inventory.
async fn identity(
    conversation: &Conversation<'_>,
    cipher: u8,
) -> Result<MachineIdentity, CheckFailure> {
    let guid = ipmitool(conversation, cipher, &["raw", "0x06", "0x37"]).await?;
    let inventory = ipmitool(conversation, cipher, &["fru", "print", "0"]).await?;
    if guid.is_late || guid.errors.contains("Unable to establish") {
        return Err(
            CheckFailureKind::Silent.because("the BMC did not say which machine it manages")
        );
    }
    let field = |name: &str| {
        let mut pairs = inventory.output.lines().filter_map(|line| line.split_once(':'));
        let value = pairs.find(|(key, _)| key.trim() == name).map(|(_, value)| cell::line(value));
        value.filter(|value| !value.is_empty())
    };
    let bytes = guid.output.split_whitespace().filter_map(|hex| u8::from_str_radix(hex, 16).ok());
    // Most BMCs have the byte order of SMBIOS, which is also how Linux shows the UUID.
    let uuid = uuid::Uuid::from_slice_le(&bytes.collect::<Vec<_>>()).ok();
    Ok(MachineIdentity {
        maker: field("Product Manufacturer"),
        model: field("Product Name"),
        serial: field("Product Serial"),
        uuid: uuid.filter(|uuid| !uuid.is_nil()).map(|uuid| uuid.to_string()),
    })
}
