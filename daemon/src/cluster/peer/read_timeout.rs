//! Ends a connection from which no byte has come for five seconds.

use super::wire_format::{KEEPALIVE_EVERY, SILENT_MAX};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::{Interval, MissedTickBehavior};

/// Creates the keepalive timer, which does not catch up on missed ticks. A stream counts as dead
/// after several ticks without received data. If the missed ticks fired in a burst after a pause of
/// this process, a healthy stream would be declared dead.
pub fn keepalive_timer() -> Interval {
    let mut ticks = tokio::time::interval(KEEPALIVE_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

pub fn count_idle_tick_or_time_out(silent: &mut u32) -> io::Result<()> {
    *silent += 1;
    if *silent > SILENT_MAX {
        return Err(io::Error::new(io::ErrorKind::TimedOut, "nothing came from it"));
    }
    Ok(())
}

pub struct TimeoutReader<R> {
    reader: R,
    ticks: Interval,
    silent: u32,
}

impl<R> TimeoutReader<R> {
    pub fn new(reader: R) -> Self {
        TimeoutReader { reader, ticks: keepalive_timer(), silent: 0 }
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for TimeoutReader<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.reader).poll_read(context, buffer);
        if read.is_ready() {
            self.silent = 0;
            return read;
        }
        loop {
            ready!(self.ticks.poll_tick(context));
            count_idle_tick_or_time_out(&mut self.silent)?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn only_silence_ends_the_connection() {
        let (near, mut far) = tokio::io::duplex(8);
        let ticks = tokio::time::interval(KEEPALIVE_EVERY / 1000);
        let mut reader = TimeoutReader { reader: near, ticks, silent: SILENT_MAX };
        far.write_u8(7).await.unwrap();
        assert_eq!((reader.read_u8().await.unwrap(), reader.silent), (7, 0));
        let ended = tokio::time::timeout(KEEPALIVE_EVERY * 60, reader.read_u8()).await.unwrap();
        assert_eq!(ended.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
