//! `tiebeam lock NAME -- COMMAND`: runs a command while this machine holds a lock.
//!
//! This process takes, renews and releases the lock. A second one, the keeper, runs the command and
//! kills it in time, also if this one is killed or stopped.

mod family;
pub mod keeper;

use super::render::block_on;
use super::subcommand_trait::RunnableSubcommand;
use crate::cli::output::cli_error::CliError;
use crate::cli::output::exit_status::CliExitStatus;
use crate::cli::output::output_settings::{OutputSettings, print_stderr};
use crate::cli::session::CliSession;
use crate::{Error, ErrorCode, Lock, LockOptions};
use family::Signals;
use keeper::{Keeper, Order};
use std::time::Duration;

/// `EX_TEMPFAIL` of sysexits.h.
const NOT_FREE: u8 = 75;
const LOST: u8 = 76;

/// Run a command while this machine holds a lock
///
/// If the holder dies, the next one takes over within the TTL. If the lock is lost, the command and
/// all its processes get SIGTERM, and SIGKILL before anybody else can have the lock. The variable
/// TIEBEAM_FENCE has a number that rises with each holder.
///
/// The exit status is the command's, 75 if the wait has ended, or 76 if the lock was lost.
/// `lock holders` lists the locks, and `lock break NAME` takes one away.
///
///   tiebeam lock report -- ./report.sh
///   tiebeam lock report --wait 0 -- ./report.sh    # unless it runs elsewhere
///   tiebeam lock restart -n 2 -- systemctl restart shop
#[derive(clap::Parser, Clone, Debug)]
#[command(name = "lock", verbatim_doc_comment)]
pub struct LockCommand {
    /// The lock's name, such as report or shop/report
    name: String,
    /// How many may hold it at once
    #[arg(short = 'n', long, value_name = "N", default_value_t = 1)]
    holders: u32,
    /// The seconds in which the lock of a dead holder passes on, 10 to 120
    #[arg(long, value_name = "SECONDS", default_value_t = 30)]
    ttl: u64,
    /// The longest wait for the lock [default: no limit]
    #[arg(long, value_name = "SECONDS")]
    wait: Option<u32>,
    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<String>,
}

fn say(text: &str) {
    let screen = OutputSettings::for_stderr(false);
    let text = screen.format_times(text);
    let text = screen.escape_to_single_line(&text);
    print_stderr(&format!("{} {text}\n", screen.bold_red("error:")));
}

impl LockCommand {
    /// Returns when no process of the command is left.
    async fn supervise(&self, lock: &Lock, mut signals: Signals) -> std::io::Result<u8> {
        let mut renewed = lock.renewed.clone();
        let mut keeper = Keeper::start(&self.command, lock)?;
        let mut is_held = true;
        loop {
            let order = tokio::select! {
                status = keeper.wait() => return status,
                signal = signals.next_for_child() => Order::Signal(signal),
                changed = renewed.changed(), if is_held => match changed {
                    Ok(()) => Order::Renewed(*renewed.borrow_and_update()),
                    Err(_) => {
                        is_held = false;
                        Order::Lost
                    }
                },
            };
            keeper.send(&order);
        }
    }

    async fn hold(&self, client: &crate::Client) -> Result<u8, CliError> {
        let failed = |source| CliError::Terminal { what: "watch over the command", source };
        let wait = self.wait.map(|it| Duration::from_secs(it.into()));
        let options =
            LockOptions { holders: self.holders, ttl: Duration::from_secs(self.ttl), wait };
        let lock = match client.lock(&self.name, &options).await {
            Err(Error::Rpc(error)) if error.code == ErrorCode::Conflict => {
                say(&error.message);
                return Ok(NOT_FREE);
            }
            lock => lock?,
        };
        // A shell's `> >(gzip)` is a child of this process too.
        let strangers = family::present();
        let status = async { self.supervise(&lock, Signals::catch()?).await }.await;
        // The keeper itself may have been killed.
        family::kill_all(&strangers);
        if status.as_ref().is_ok_and(|it| *it == LOST) && lock.is_lost() {
            say(&format!("the lock {} was lost, so the command was ended", self.name));
        }
        let patience = if lock.is_lost() { Duration::from_secs(1) } else { options.ttl };
        // Without an answer, the lock passes on when its TTL ends.
        let _ = tokio::time::timeout(patience, lock.release()).await;
        status.map_err(failed)
    }
}

impl RunnableSubcommand for LockCommand {
    fn run(self, session: &mut CliSession) -> Result<CliExitStatus, CliError> {
        let client = session.long_lived_client()?;
        std::process::exit(block_on(self.hold(&client))?.into())
    }
}
