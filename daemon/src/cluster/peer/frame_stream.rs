//! Writes the frame stream to a peer, with reconnects, and reads incoming streams.
//!
//! The writer passes all queued frames to TLS in a vectored write, and flushes when the queue is
//! empty. Both sides send at least a keepalive every second. A stream ends after five seconds
//! without receiving a byte, or without write progress. The writer then redials with jittered
//! exponential backoff. An incoming connection from the member proves that it is alive, and ends
//! the backoff at once.

use super::PeerConnectionManagerState;
use super::connection_state::PeerLink;
use super::dial::{self, PeerDialError};
use super::link_status::Direction;
use super::outbox::OutgoingPeerFrame;
use super::read_timeout::{count_idle_tick_or_time_out, keepalive_timer};
use super::wire_format::{
    FRAME_BYTES_MAX, HEAD_BYTES, KEEPALIVE, PeerConnectionPurpose, WRITE_TIMEOUT, decode_header,
    encode_header,
};
use bytes::{Buf, Bytes, BytesMut};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tiebeam_proto::report;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

/// The bounds of the backoff between dial attempts.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// A dying process may close its listener a moment after its streams.
const PAUSE_AFTER_CLOSE: Duration = Duration::from_millis(10);
/// A stream that closes this long after the last one resets the backoff.
const STABLE_AFTER: Duration = Duration::from_secs(1);
/// The minimum interval between two log messages about the same unreachable member.
const OUTAGE_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of frames per vectored write. More would only lengthen the slice list.
const FRAMES_PER_WRITE: usize = 64;
/// The size of the read buffer: four TLS records.
const READ_BYTES: usize = 64 << 10;
/// The read buffer is grown when it has less free capacity than this.
const READ_BYTES_MIN: usize = 16 << 10;

/// Maintains the outgoing stream to a member until the link is cancelled.
pub async fn maintain_outgoing_stream(
    shared: Arc<PeerConnectionManagerState>,
    link: Arc<PeerLink>,
) {
    tokio::select! {
        () = link.gone.cancelled() => {}
        () = reconnect_loop(&shared, &link) => {}
    }
    link.outbox.close();
}

async fn reconnect_loop(shared: &PeerConnectionManagerState, link: &PeerLink) {
    let mut pause = PAUSE_MIN;
    let mut logged: Option<Instant> = None;
    let mut closed: Option<Instant> = None;
    loop {
        match dial::connect(shared, link, PeerConnectionPurpose::Stream).await {
            Ok(stream) => {
                logged = None;
                let ended = run_outgoing_stream(shared, link, stream).await;
                link.status.lock().record_stream_error(&ended);
                tracing::info!(node = link.id.node, %ended, "the stream to a peer ended");
                // The first dial after a close needs no pause: its refusal starts an election.
                if closed.replace(Instant::now()).is_none_or(|at| at.elapsed() >= STABLE_AFTER) {
                    pause = PAUSE_AFTER_CLOSE;
                    continue;
                }
            }
            Err(error) => {
                if error.is_port_closed() && closed.is_some_and(|at| at.elapsed() < STABLE_AFTER) {
                    link.refuses.store(true, Ordering::Relaxed);
                    shared.service.on_refused(link.id.raft_id);
                }
                link.status.lock().record_failed_dial(report::chain(&error));
                shared.report_outage(link);
                log_unreachable(link, &error, &mut logged);
            }
        }
        tokio::select! {
            () = tokio::time::sleep(jittered(pause)) => {}
            () = link.redial.notified() => {}
        }
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

fn log_unreachable(link: &PeerLink, error: &PeerDialError, logged: &mut Option<Instant>) {
    if logged.is_none_or(|at| at.elapsed() >= OUTAGE_LOG_INTERVAL) {
        *logged = Some(Instant::now());
        let error = report::chain(error);
        tracing::warn!(node = link.id.node, error, "a peer is not reached");
    }
}

/// A random duration between half of `pause` and `pause`.
fn jittered(pause: Duration) -> Duration {
    let random = RandomState::new().hash_one(0_u8) % 1_000;
    pause / 2 + (pause / 2).mul_f64(random as f64 / 1_000.0)
}

/// Opens the peer's outbox and writes its frames to `stream`. When the stream fails, closes the
/// outbox and returns the error.
async fn run_outgoing_stream<S>(
    shared: &PeerConnectionManagerState,
    link: &PeerLink,
    stream: S,
) -> io::Error
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    tracing::info!(node = link.id.node, "the stream to a peer is up");
    shared.counters.streams_dialled.fetch_add(1, Ordering::Relaxed);
    link.mark_reachable();
    link.outbox.open();
    let _open = link.open_stream(Direction::Outgoing);
    let ended = frame_write_loop(shared, link, stream).await;
    let dropped = u64::try_from(link.outbox.close()).unwrap_or(u64::MAX);
    shared.counters.frames_dropped.fetch_add(dropped, Ordering::Relaxed);
    shared.report_outage(link);
    match ended {
        Ok(never) => match never {},
        Err(error) => error,
    }
}

async fn frame_write_loop<S>(
    shared: &PeerConnectionManagerState,
    link: &PeerLink,
    mut stream: S,
) -> io::Result<std::convert::Infallible>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut ticks = keepalive_timer();
    let mut silent = 0;
    let mut sent_frames = false;
    let mut batch = Vec::new();
    let mut discard = [0; 64];
    loop {
        // With `biased`, the keepalive timer and the socket read are polled first, so that a steady
        // flow of outgoing frames cannot starve them.
        tokio::select! {
            biased;
            _ = ticks.tick() => {
                count_idle_tick_or_time_out(&mut silent)?;
                if !std::mem::take(&mut sent_frames) {
                    send_keepalive(&mut stream).await?;
                }
            }
            read = stream.read(&mut discard) => {
                record_read_activity(read?, &mut silent, link)?;
            }
            taken = link.outbox.wait_and_take_frames(&mut batch) => {
                sent_frames = true;
                write_batches(shared, link, &mut stream, &mut batch, taken).await?;
            }
        }
    }
}

/// Writes `batch` and any frames queued in the meantime, then flushes.
async fn write_batches<S>(
    shared: &PeerConnectionManagerState,
    link: &PeerLink,
    stream: &mut S,
    batch: &mut Vec<OutgoingPeerFrame>,
    mut taken: usize,
) -> io::Result<()>
where
    S: AsyncWrite + Unpin,
{
    while taken > 0 {
        for frames in batch.chunks(FRAMES_PER_WRITE) {
            write_frames(stream, frames).await?;
        }
        let count = u64::try_from(batch.len()).unwrap_or(u64::MAX);
        let bytes = batch.iter().map(|frame| frame.bytes.len()).sum::<usize>();
        shared.counters.frames_sent.fetch_add(count, Ordering::Relaxed);
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        shared.counters.bytes_sent.fetch_add(bytes, Ordering::Relaxed);
        batch.clear();
        link.outbox.release_capacity(taken);
        taken = link.outbox.try_take(batch);
    }
    timeout(WRITE_TIMEOUT, stream.flush()).await?
}

/// Writes frames with vectored I/O, without copying. The timeout applies to each write rather than
/// to the total, so a large frame may take long on a slow link.
async fn write_frames<S>(stream: &mut S, frames: &[OutgoingPeerFrame]) -> io::Result<()>
where
    S: AsyncWrite + Unpin,
{
    let heads: Vec<[u8; HEAD_BYTES]> =
        frames.iter().map(|frame| encode_header(frame.kind, frame.bytes.len())).collect();
    let parts = heads.iter().zip(frames);
    let mut parts: Vec<IoSlice<'_>> =
        parts.flat_map(|(head, frame)| [IoSlice::new(head), IoSlice::new(&frame.bytes)]).collect();
    let mut left = parts.as_mut_slice();
    while !left.is_empty() {
        let written = timeout(WRITE_TIMEOUT, stream.write_vectored(left)).await??;
        if written == 0 && left.iter().any(|part| !part.is_empty()) {
            return Err(io::ErrorKind::WriteZero.into());
        }
        IoSlice::advance_slices(&mut left, written);
    }
    Ok(())
}

/// Reads a member's frames and passes them to the `PeerMessageHandler` in order, until the stream
/// ends.
pub async fn frame_read_loop<S>(
    shared: &PeerConnectionManagerState,
    link: &PeerLink,
    mut stream: S,
) -> io::Error
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let _reading = link.reading.lock().await;
    let _open = link.open_stream(Direction::Incoming);
    // The peer has reconnected, so the shutdown notice of its previous process is obsolete.
    link.set_shutdown_announced(false);
    let mut ticks = keepalive_timer();
    let mut silent = 0;
    let mut buffer = BytesMut::with_capacity(READ_BYTES);
    loop {
        let step = tokio::select! {
            biased;
            _ = ticks.tick() => match count_idle_tick_or_time_out(&mut silent) {
                Ok(()) => send_keepalive(&mut stream).await,
                dead => dead,
            },
            read = stream.read_buf(&mut buffer) => read
                .and_then(|read| record_read_activity(read, &mut silent, link))
                .and_then(|()| deliver_complete_frames(shared, link, &mut buffer)),
        };
        if let Err(error) = step {
            return error;
        }
    }
}

/// Passes the complete frames in the buffer to the handler, and counts them.
fn deliver_complete_frames(
    shared: &PeerConnectionManagerState,
    link: &PeerLink,
    buffer: &mut BytesMut,
) -> io::Result<()> {
    let mut frames = 0;
    let mut bytes = 0;
    take_complete_frames(buffer, |kind, frame| {
        (frames, bytes) = (frames + 1, bytes + frame.len());
        shared.service.on_frame(link.id.raft_id, kind, frame);
    })?;
    shared.counters.frames_received.fetch_add(frames, Ordering::Relaxed);
    let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
    shared.counters.bytes_received.fetch_add(bytes, Ordering::Relaxed);
    Ok(())
}

/// Delivers the complete frames at the front of the buffer, and reserves capacity for the next
/// read.
///
/// # Errors
/// A frame is larger than [`FRAME_BYTES_MAX`].
pub fn take_complete_frames(
    buffer: &mut BytesMut,
    mut deliver: impl FnMut(u8, Bytes),
) -> io::Result<()> {
    let mut wanted = READ_BYTES_MIN;
    while let Some((length, kind)) = decode_header(buffer) {
        if length > FRAME_BYTES_MAX {
            let text = format!("a frame of {length} bytes: at most {FRAME_BYTES_MAX} are taken");
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        if buffer.len() < HEAD_BYTES + length {
            // The length is only a claim, so the buffer at most doubles with the bytes that arrive.
            let missing = HEAD_BYTES + length - buffer.len();
            if buffer.capacity() - buffer.len() < READ_BYTES_MIN {
                wanted = wanted.max(missing.min(buffer.len()));
            }
            break;
        }
        buffer.advance(HEAD_BYTES);
        let frame = buffer.split_to(length);
        if kind != KEEPALIVE {
            deliver(kind, frame.freeze());
        }
    }
    if buffer.capacity() - buffer.len() < wanted {
        buffer.reserve(wanted.max(READ_BYTES));
    }
    Ok(())
}

fn record_read_activity(read: usize, silent: &mut u32, link: &PeerLink) -> io::Result<()> {
    if read == 0 {
        return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the peer closed it"));
    }
    *silent = 0;
    link.record_contact();
    Ok(())
}

async fn send_keepalive<S>(stream: &mut S) -> io::Result<()>
where
    S: AsyncWrite + Unpin,
{
    timeout(WRITE_TIMEOUT, stream.write_all(&encode_header(KEEPALIVE, 0))).await??;
    timeout(WRITE_TIMEOUT, stream.flush()).await?
}
