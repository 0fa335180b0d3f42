//! Handles Ctrl-C while a job runs. The job continues in the cluster, so the handler prints its id.
//!
//! One thread waits for the signal. The handler also runs when output is piped, because an
//! interrupted script leaves a running job that the user must be able to find.

use crate::blocking;
use indicatif::ProgressBar;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Exit status after SIGINT, by shell convention.
const INTERRUPTED: i32 = 130;
/// The time that the handler waits for the job id if Ctrl-C arrives while the job is being started.
const ID_WAIT: Duration = Duration::from_secs(2);

/// The state that the Ctrl-C handler needs. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct CtrlCHandler(Arc<Mutex<CtrlCHandlerState>>);

#[derive(Debug, Default)]
struct CtrlCHandlerState {
    job: Option<String>,
    bar: Option<ProgressBar>,
    /// Is set if the job only serves its caller, so that Ctrl-C cancels it.
    canceller: Option<blocking::Client>,
    /// The job has ended, so Ctrl-C only interrupts the output.
    finished: bool,
}

impl CtrlCHandler {
    /// Installs the Ctrl-C handler. If its runtime cannot be created, Ctrl-C still ends the
    /// program, but prints no job id.
    pub fn install() -> CtrlCHandler {
        let interrupt = CtrlCHandler::default();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        if let Ok(runtime) = runtime {
            let handler = interrupt.clone();
            std::thread::spawn(move || {
                if runtime.block_on(tokio::signal::ctrl_c()).is_ok() {
                    handler.print_running_job_notice();
                    std::process::exit(INTERRUPTED);
                }
            });
        }
        interrupt
    }

    /// Sets the job id that the handler prints.
    pub fn set_job_id(&self, id: &str) {
        self.0.lock().job = Some(id.to_owned());
    }

    /// Registers a progress bar, which the handler clears before it prints.
    pub fn set_progress_bar(&self, bar: &ProgressBar) {
        self.0.lock().bar = Some(bar.clone());
    }

    /// Makes Ctrl-C cancel the job.
    pub fn cancel_by(&self, client: blocking::Client) {
        self.0.lock().canceller = Some(client);
    }

    /// Marks the job as finished, so that the handler prints nothing.
    pub fn mark_finished(&self) {
        self.0.lock().finished = true;
    }

    fn print_running_job_notice(&self) {
        let until = Instant::now() + ID_WAIT;
        while self.0.lock().job.is_none() && !self.0.lock().finished && Instant::now() < until {
            std::thread::sleep(Duration::from_millis(20));
        }
        let context = self.0.lock();
        if let Some(bar) = &context.bar {
            bar.finish_and_clear();
        }
        let cancellable = context.canceller.as_ref().zip(context.job.as_ref());
        if context.finished || cancellable.is_some_and(|(client, job)| client.cancel(job).is_ok()) {
            return;
        }
        crate::cli::output::output_settings::print_stderr(&match &context.job {
            Some(job) => format!(
                "job {job} goes on: `tiebeam follow {job}` shows it, `tiebeam cancel {job}` stops \
                 it\n"
            ),
            None => {
                "no answer yet: `tiebeam history` shows whether the job was created\n".to_owned()
            }
        });
    }
}
