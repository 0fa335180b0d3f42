//! Serializes State for a snapshot: one header line, then JSON.
//!
//! The header carries the format number, so that a newer version knows which format it reads and an
//! older one can refuse it.

pub mod bases;

use crate::feature_level;
use crate::replicated_state::{FORMAT, State};
use bases::BasePatches;
use std::io::{self, BufWriter, Write};

const MAGIC: &str = "tiebeam state ";

#[derive(Debug, thiserror::Error)]
pub enum StateSnapshotDecodeError {
    /// The header is missing.
    #[error("the snapshot does not begin with its header")]
    Header,
    /// The snapshot has a format that this version does not support.
    #[error("the snapshot has format {0}; this version reads up to format {FORMAT}")]
    Format(u32),
    /// The snapshot is from a cluster whose feature level this version does not support.
    #[error(
        "the cluster has feature level {0}; this version supports levels up to {supported}: \
         install the newer version again",
        supported = feature_level::supported()
    )]
    Level(u32),
    /// The body is corrupt or does not have the structure of a State.
    #[error("the snapshot's body is not a State")]
    Body(#[source] serde_json::Error),
}

impl StateSnapshotDecodeError {
    /// Whether the snapshot needs a newer version, as opposed to being corrupt.
    pub fn needs_newer_version(&self) -> bool {
        matches!(self, StateSnapshotDecodeError::Format(_) | StateSnapshotDecodeError::Level(_))
    }
}

/// Serializes a State piece by piece. The output is deterministic.
///
/// # Errors
/// Those of `out`.
pub fn write(state: &State, out: &mut dyn Write) -> io::Result<()> {
    let mut stored = state.clone();
    if state.feature_level >= feature_level::BASE_PATCHES {
        stored.base_patches = BasePatches::of(state);
        stored.bases.clear();
    }
    let mut out = BufWriter::with_capacity(64 << 10, out);
    writeln!(out, "{MAGIC}{FORMAT}")?;
    serde_json::to_writer(&mut out, &stored)?;
    out.flush()
}

/// As [`write()`], into one buffer.
pub fn encode(state: &State) -> Vec<u8> {
    let mut out = Vec::new();
    write(state, &mut out).expect("State has only types that JSON can hold");
    out
}

fn decode_body(body: &[u8]) -> serde_json::Result<State> {
    let mut state: State = serde_json::from_slice(body)?;
    if state.feature_level > feature_level::supported() {
        return Ok(state);
    }
    // Whole bases take the way through patches too, which gives them the configuration's nodes.
    let patches = if state.bases.is_empty() {
        std::mem::take(&mut state.base_patches)
    } else {
        BasePatches::of(&state)
    };
    patches.add_to(&mut state)?;
    Ok(state)
}

/// Deserializes the replicated state from a snapshot.
pub fn decode(bytes: &[u8]) -> Result<State, StateSnapshotDecodeError> {
    let line_end =
        bytes.iter().position(|byte| *byte == b'\n').ok_or(StateSnapshotDecodeError::Header)?;
    let header =
        std::str::from_utf8(&bytes[..line_end]).map_err(|_| StateSnapshotDecodeError::Header)?;
    let format = header.strip_prefix(MAGIC).and_then(|text| text.parse().ok());
    let format: u32 = format.ok_or(StateSnapshotDecodeError::Header)?;
    if format == 0 || format > FORMAT {
        return Err(StateSnapshotDecodeError::Format(format));
    }
    let mut state = decode_body(&bytes[line_end + 1..]).map_err(StateSnapshotDecodeError::Body)?;
    state.requests.share_keys();
    for job in state.waiting.iter().filter_map(|job| state.jobs.get(job)) {
        state.queue.insert(job);
    }
    let begun = state.waiting.iter().chain(&state.running).filter_map(|job| state.jobs.get(job));
    for job in Vec::from_iter(begun.cloned()) {
        state.index_if_child(&job);
    }
    match state.feature_level {
        level if level > feature_level::supported() => Err(StateSnapshotDecodeError::Level(level)),
        _ => Ok(state),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture;

    #[test]
    fn newer_format_or_level_is_refused() {
        let mut state = fixture::single_node_state();
        let text = String::from_utf8(encode(&state)).unwrap();
        assert_eq!(decode(text.as_bytes()).unwrap(), state);
        let newer = text.replacen("tiebeam state 1", "tiebeam state 2", 1);
        let error = decode(newer.as_bytes()).unwrap_err();
        assert!(
            error.needs_newer_version() && error.to_string().contains("has format 2"),
            "{error}"
        );
        state.feature_level = feature_level::supported() + 1;
        let error = decode(&encode(&state)).unwrap_err();
        assert!(
            error.needs_newer_version() && error.to_string().contains("newer version"),
            "{error}"
        );
        assert!(!decode(b"nonsense").unwrap_err().needs_newer_version());
    }
}
