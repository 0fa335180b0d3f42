//! The dedicated threads for members' connections, and a socket that can be moved to one.
//!
//! Raft's frames must not wait behind client requests. A busy tokio worker polls its sockets and
//! remote wakeups only occasionally, so streams get their own single-threaded runtime. Incoming
//! connections are authenticated on the workers. An accepted stream's socket then moves to the
//! thread. Incoming connections for requests have a second one, because a member takes five
//! silent seconds for a loss.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Handle};
use tokio_util::sync::CancellationToken;

/// Starts such a thread. Cancelling `stop` ends the thread and all its tasks.
///
/// # Errors
/// The limit of threads or file descriptors is reached.
pub fn spawn_thread(name: &str, stop: CancellationToken) -> io::Result<Handle> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        runtime.block_on(stop.cancelled());
        // Do not wait for a DNS lookup that may still be running.
        runtime.shutdown_background();
    })?;
    Ok(handle)
}

/// A TCP socket that can be moved from one tokio runtime to another.
#[derive(Debug)]
pub enum RuntimeMovableTcpStream {
    /// A socket that works only on the runtime on which it was registered.
    Bound(TcpStream),
    /// A socket that is detached from any runtime. It must be attached to a runtime before use.
    Moving(std::net::TcpStream),
    /// The socket was lost because moving it between runtimes failed.
    Lost,
}

impl RuntimeMovableTcpStream {
    /// Deregisters the socket from its runtime.
    pub fn detach_from_runtime(&mut self) -> io::Result<()> {
        if let RuntimeMovableTcpStream::Bound(tcp) =
            std::mem::replace(self, RuntimeMovableTcpStream::Lost)
        {
            *self = RuntimeMovableTcpStream::Moving(tcp.into_std()?);
        }
        Ok(())
    }

    /// Registers the socket with the caller's runtime.
    pub fn attach_to_runtime(&mut self) -> io::Result<()> {
        if let RuntimeMovableTcpStream::Moving(tcp) =
            std::mem::replace(self, RuntimeMovableTcpStream::Lost)
        {
            *self = RuntimeMovableTcpStream::Bound(TcpStream::from_std(tcp)?);
        }
        Ok(())
    }

    fn pinned_tcp_stream(self: Pin<&mut Self>) -> io::Result<Pin<&mut TcpStream>> {
        match self.get_mut() {
            RuntimeMovableTcpStream::Bound(tcp) => Ok(Pin::new(tcp)),
            RuntimeMovableTcpStream::Moving(_) | RuntimeMovableTcpStream::Lost => {
                Err(io::ErrorKind::NotConnected.into())
            }
        }
    }
}

impl AsyncRead for RuntimeMovableTcpStream {
    fn poll_read(
        self: Pin<&mut Self>,
        waker: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.pinned_tcp_stream()?.poll_read(waker, buffer)
    }
}

impl AsyncWrite for RuntimeMovableTcpStream {
    fn poll_write(
        self: Pin<&mut Self>,
        waker: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.pinned_tcp_stream()?.poll_write(waker, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        waker: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.pinned_tcp_stream()?.poll_write_vectored(waker, parts)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, waker: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.pinned_tcp_stream()?.poll_flush(waker)
    }

    fn poll_shutdown(self: Pin<&mut Self>, waker: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.pinned_tcp_stream()?.poll_shutdown(waker)
    }
}
