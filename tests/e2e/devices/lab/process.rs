//! Child processes of lab components, which are killed when the test ends.

use super::Lab;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use tiebeam_testkit::eventually;
use tiebeam_tests::node::read;

/// A running program. It is killed when it is dropped.
pub struct Process {
    child: Child,
    log_file: PathBuf,
}

impl Process {
    /// Starts a program, whose output goes to `<name>.log` in the lab's folder.
    #[track_caller]
    pub fn start(lab: &Lab, name: &str, command: &mut Command) -> Process {
        let log_file = lab.folder.join(format!("{name}.log"));
        let out = File::create(&log_file).expect("a file in the lab");
        let errors = out.try_clone().expect("a file can be shared");
        command.current_dir(&lab.folder).stdin(Stdio::null()).stdout(out).stderr(errors);
        Process { child: command.spawn().expect("it can be started"), log_file }
    }

    /// Waits until the program is ready.
    #[track_caller]
    pub fn wait_until_ready(mut self, is_ready: impl Fn(&Process) -> bool) -> Process {
        eventually("the component is ready", || {
            let ended = self.child.try_wait().expect("it is our child");
            assert_eq!(ended, None, "the component has ended:\n{}", self.output());
            is_ready(&self).then_some(())
        });
        self
    }

    /// Returns the program's output so far.
    pub fn output(&self) -> String {
        read(&self.log_file)
    }

    /// Pauses the program with SIGSTOP. The kernel still accepts connections on its ports.
    pub fn freeze(&self) {
        let pid = Pid::from_raw(self.child.id().cast_signed());
        kill(pid, Signal::SIGSTOP).expect("it is our child");
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
