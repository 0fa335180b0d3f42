//! Writes a command's standard input without blocking, because the program may read it late or
//! never.
//!
//! The writer owns the shim's end of the pipe. It must not block, because the shim has deadlines to
//! enforce.

use rustix::fs::OFlags;
use std::{
    io::{self, Write},
    os::fd::AsFd,
    process::ChildStdin,
};
use zeroize::Zeroizing;

pub(crate) struct StdinWriter {
    pipe: Option<ChildStdin>,
    bytes: Zeroizing<Vec<u8>>,
    written: usize,
}

impl StdinWriter {
    /// Creates a writer that sends `bytes` through `pipe`.
    pub fn new(pipe: Option<ChildStdin>, bytes: Zeroizing<Vec<u8>>) -> io::Result<StdinWriter> {
        if let Some(pipe) = &pipe {
            set_nonblocking(pipe)?;
        }
        Ok(StdinWriter { pipe, bytes, written: 0 })
    }

    /// The pipe to the program, or `None` once it is closed.
    pub fn pipe(&self) -> Option<&ChildStdin> {
        self.pipe.as_ref()
    }

    /// Writes as much as the pipe accepts. Closes the pipe after the last byte, or when the reader
    /// has closed it.
    pub fn write_nonblocking(&mut self) {
        let Some(pipe) = &mut self.pipe else { return };
        while let Some(rest) = self.bytes.get(self.written..).filter(|rest| !rest.is_empty()) {
            match pipe.write(rest) {
                Ok(0) => break,
                Ok(bytes) => self.written += bytes,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(_) => break,
            }
        }
        self.pipe = None;
        self.bytes = Zeroizing::default();
    }
}

/// Makes this end of a pipe non-blocking. The other end is unaffected.
pub(crate) fn set_nonblocking(pipe: &impl AsFd) -> io::Result<()> {
    let flags = rustix::fs::fcntl_getfl(pipe)?;
    Ok(rustix::fs::fcntl_setfl(pipe, flags | OFlags::NONBLOCK)?)
}
