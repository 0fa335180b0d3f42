//! Tracks the open requests of a connection, for its idle timeout.
//!
//! The idle timeout runs only while no request is open. The header timeout runs only from the first
//! byte of a request head to its last. hyper's own header timer starts while waiting for the next
//! request and would close idle connections after 10 s, so this module tracks bytes and requests
//! itself.
//!
//! Writing response bytes counts as activity. A slow reader therefore gets the full response, and a
//! client that stops reading becomes idle. `http_connection` creates one `IdleTracker`
//! per connection.

use parking_lot::Mutex;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

#[derive(Debug)]
pub struct IdleTracker {
    state: Mutex<IdleState>,
    /// Idle timeout, which runs while no request is open.
    idle: Duration,
    /// Timeout from the first byte of a request head to its last. `None` for HTTP/2, where a byte
    /// may belong to any frame and only the idle timeout applies.
    head: Option<Duration>,
}

#[derive(Debug)]
struct IdleState {
    open: usize,
    idle_since: Instant,
    head_since: Option<Instant>,
}

impl IdleTracker {
    /// Starts tracking a new connection, which has no open request yet.
    pub fn new(idle: Duration, head: Option<Duration>) -> Arc<IdleTracker> {
        let state = IdleState { open: 0, idle_since: Instant::now(), head_since: None };
        Arc::new(IdleTracker { state: Mutex::new(state), idle, head })
    }

    fn with_state<T>(&self, change: impl FnOnce(&mut IdleState) -> T) -> T {
        let mut state = self.state.lock();
        change(&mut state)
    }

    /// Counts a request as open until the guard is dropped, which happens once its response is
    /// built.
    pub fn begin_request(self: &Arc<Self>) -> RequestGuard {
        self.with_state(|now| {
            now.open += 1;
            now.head_since = None;
        });
        RequestGuard(Arc::clone(self))
    }

    /// Whether no request is open.
    pub fn is_idle(&self) -> bool {
        self.with_state(|now| now.open == 0)
    }

    fn note_request_head_started(&self) {
        if self.head.is_some() {
            self.with_state(|now| {
                if now.open == 0 {
                    now.head_since.get_or_insert_with(Instant::now);
                }
            });
        }
    }

    fn record_write(&self) {
        self.with_state(|now| now.idle_since = Instant::now());
    }

    fn next_timeout_deadline(&self, idle: Duration, from: Instant) -> Option<Instant> {
        self.with_state(|now| {
            if now.open > 0 {
                return None;
            }
            let idle_end = now.idle_since.max(from) + idle;
            let head_end = now.head_since.zip(self.head).map(|(since, limit)| since + limit);
            Some(head_end.map_or(idle_end, |end| end.min(idle_end)))
        })
    }

    /// Resolves when the idle timeout or the header timeout expires.
    pub async fn wait_for_timeout(&self) {
        self.wait_until_idle_for(self.idle).await;
    }

    /// Resolves when no request has been open for `idle`, counted from this call at the earliest,
    /// or when the header timeout expires.
    pub async fn wait_until_idle_for(&self, idle: Duration) {
        let from = Instant::now();
        // Never sleep longer than the shortest timeout. A timeout that starts during a sleep then
        // cannot expire before that sleep ends, so requests need not wake this task.
        let shortest = self.head.map_or(idle, |head| head.min(idle));
        loop {
            let now = Instant::now();
            match self.next_timeout_deadline(idle, from) {
                Some(end) if end <= now => return,
                Some(end) => tokio::time::sleep_until(end.min(now + shortest)).await,
                None => tokio::time::sleep_until(now + shortest).await,
            }
        }
    }
}

/// Counts a request as open until this guard is dropped.
#[derive(Debug)]
pub struct RequestGuard(Arc<IdleTracker>);

impl Drop for RequestGuard {
    fn drop(&mut self) {
        self.0.with_state(|now| {
            now.open = now.open.saturating_sub(1);
            now.idle_since = Instant::now();
        });
    }
}

/// A stream that records its reads and writes as connection activity.
#[derive(Debug)]
pub struct TrackedStream<S> {
    stream: S,
    activity: Arc<IdleTracker>,
}

impl<S> TrackedStream<S> {
    /// Wraps `stream` and reports its I/O to `activity`.
    pub fn new(stream: S, activity: Arc<IdleTracker>) -> TrackedStream<S> {
        TrackedStream { stream, activity }
    }

    fn record_write_activity(&self, written: &Poll<io::Result<usize>>) {
        if matches!(written, Poll::Ready(Ok(1..))) {
            self.activity.record_write();
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for TrackedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, into);
        if into.filled().len() > before {
            self.activity.note_request_head_started();
        }
        read
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for TrackedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.record_write_activity(&written);
        written
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, bytes);
        self.record_write_activity(&written);
        written
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
