//! Keeps the output of a template's command on the node. A checker may quote any part of a secret
//! in any spelling, so masking cannot make that output safe for the history.

use rustix::event::{PollFd, PollFlags, poll};
use std::io::{self, PipeReader, PipeWriter, Read};
use std::path::Path;
use std::process::Command;
use std::thread::JoinHandle;
use tiebeam_os::durable_file::{ensure_dir, replace_atomically};
use tiebeam_os::pipe::discard_rest;

const BYTES_MAX: usize = 1 << 20;

pub(crate) struct PrivateOutput {
    reader: JoinHandle<Vec<u8>>,
    /// Closing this pipe ends the reader. The output stays open if the command starts a service.
    stop: PipeWriter,
}

fn read_until_stopped(pipe: PipeReader, stop: &PipeReader) -> Vec<u8> {
    let mut output = Vec::new();
    loop {
        let mut ready = [&pipe, stop].map(|pipe| PollFd::new(pipe, PollFlags::IN));
        let _ = poll(&mut ready, None);
        let is_stopped = !ready[1].revents().is_empty();
        let read = (&pipe).take(BYTES_MAX as u64).read_to_end(&mut output);
        output.truncate(BYTES_MAX);
        if read.is_ok_and(|bytes| bytes < BYTES_MAX) {
            return output;
        }
        if is_stopped {
            discard_rest(pipe);
            return output;
        }
    }
}

impl PrivateOutput {
    pub fn capture(command: &mut Command) -> io::Result<PrivateOutput> {
        let (pipe, writer) = io::pipe()?;
        let (stopped, stop) = io::pipe()?;
        rustix::io::ioctl_fionbio(&pipe, true)?;
        command.stderr(writer.try_clone()?).stdout(writer);
        let reader = std::thread::spawn(move || read_until_stopped(pipe, &stopped));
        Ok(PrivateOutput { reader, stop })
    }

    pub fn finish(self) -> Vec<u8> {
        drop(self.stop);
        self.reader.join().unwrap_or_default()
    }
}

pub(crate) fn save(output: &[u8], path: &Path) -> io::Result<()> {
    let folder = ensure_dir(path.parent().unwrap_or(path), 0o700);
    folder.and_then(|()| replace_atomically(path, output, 0o600)).map_err(|error| error.source)
}
