//! Sends the answer to a join while its snapshot is written, so the master holds no copy of it.

use super::JoinResponse;
use base64::engine::general_purpose::STANDARD;
use base64::write::EncoderWriter;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use std::io::{self, BufWriter, Write};
use std::sync::Arc;
use tiebeam_core::{State, state_snapshot};
use tiebeamd_front::http_response::ByteStream;
use tokio::sync::mpsc;

const PIECE_BYTES: usize = 256 << 10;

struct Pieces(mpsc::Sender<io::Result<Bytes>>);

impl Write for Pieces {
    fn write(&mut self, piece: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Ok(Bytes::copy_from_slice(piece)));
        sent.map(|()| piece.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn write(response: &JoinResponse, state: &State, mut out: impl Write) -> io::Result<()> {
    let mut members = serde_json::to_vec(response)?;
    members.pop();
    out.write_all(&members)?;
    out.write_all(br#","snapshot":""#)?;
    let mut encoder = EncoderWriter::new(out, &STANDARD);
    state_snapshot::write(state, &mut encoder)?;
    let mut out = encoder.finish()?;
    out.write_all(br#""}"#)?;
    out.flush()
}

pub(super) fn with_snapshot(response: JoinResponse, state: Arc<State>) -> ByteStream {
    let (sender, mut pieces) = mpsc::channel(2);
    // It fails only if the joining node has gone.
    tokio::task::spawn_blocking(move || {
        write(&response, &state, BufWriter::with_capacity(PIECE_BYTES, Pieces(sender)))
    });
    stream::poll_fn(move |context| pieces.poll_recv(context)).boxed()
}
