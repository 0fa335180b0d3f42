//! Reads the output of commands that are still running, for `job_info` and `job_output`. The output
//! comes from the command journal of the node that runs the command.
//!
//! The shim process that supervises a command masks secrets before writing the journal, so live
//! output is masked like the output in the job record. `job_info` shows only a bounded tail, and
//! skips offline nodes instead of waiting for them. Once the command has ended, the record has both
//! the head and the tail of the output.

use crate::cluster::peer_rpc::{self};
use crate::engine::Engine;
use crate::engine::peer_request::{PeerRequest, Refusal, Route};
use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::sync::Arc;
use std::time::Duration;
use tiebeam_core::job::live::parse_job_id;

/// The limit of output shown per command: a screen or two.
const COMMAND_BYTES_MAX: usize = 8 << 10;
/// The limit of output for all commands in one response.
const ANSWER_BYTES_MAX: usize = 256 << 10;
/// The chunk size of one `job_output` response while the command runs.
pub const CHUNK_BYTES: usize = 1 << 20;
/// Timeout for a node's response.
const NODE_WAIT: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CommandOutputTailRequest {
    /// The job's id.
    pub job: String,
    /// The command's key.
    pub key: String,
    /// The maximum number of bytes to return.
    pub bytes_max: usize,
}

/// The newest output of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandOutputTail {
    /// The number of bytes that the command has printed and the journal has stored so far.
    pub output_bytes: u64,
    /// The tail of the output, starting at a character boundary.
    pub output: String,
}

/// The output tail of each running command of a job, by key. Commands without output, or whose node
/// does not respond, are omitted.
pub async fn job_output_tails(engine: &Arc<Engine>, id: &str) -> Map<String, Value> {
    let state = engine.applied.state();
    let Some(job) = state.live_job(id).filter(|job| !job.has_ended()) else { return Map::new() };
    let open: Vec<(String, u32)> =
        job.unfinished_commands().map(|command| (command.key.clone(), command.node)).collect();
    let bytes_max = COMMAND_BYTES_MAX.min(ANSWER_BYTES_MAX / open.len().max(1));
    let mut requests = Vec::new();
    for (key, node) in open {
        requests.push(fetch_output_tail(
            engine,
            node,
            CommandOutputTailRequest { job: id.to_owned(), key, bytes_max },
        ));
    }
    futures_util::future::join_all(requests).await.into_iter().flatten().collect()
}

/// Fetches one command's output tail from its node, and returns it with the command's key.
async fn fetch_output_tail(
    engine: &Arc<Engine>,
    node: u32,
    wanted: CommandOutputTailRequest,
) -> Option<(String, Value)> {
    let live = engine.request_if_online(node, wanted.clone(), NODE_WAIT).await?;
    let CommandOutputTail { output_bytes, output } = live;
    let entry = json!({"node": node, "output_bytes": output_bytes, "output": output});
    (output_bytes > 0).then_some((wanted.key, entry))
}

/// The output tail of a local command. Returns `None` unless State has the command running on this
/// node.
pub async fn read_local_output_tail(
    engine: &Engine,
    wanted: &CommandOutputTailRequest,
) -> Option<CommandOutputTail> {
    let (_, sequence) = parse_job_id(&wanted.job)?;
    let state = engine.applied.state();
    let command = state.jobs.get(&sequence)?.command_by_key(&wanted.key)?;
    if command.ended || command.node != engine.identity.node_id {
        return None;
    }
    let bytes_max = wanted.bytes_max.min(COMMAND_BYTES_MAX);
    let tail = engine.host.latest_output(&wanted.job, &wanted.key, bytes_max).await.ok()?;
    Some(CommandOutputTail { output_bytes: tail.offset, output: decode_utf8_fragment(&tail.bytes) })
}

/// Reads a chunk of a running command's output, starting at the byte offset `from`. Returns `None`
/// if the command's node does not respond.
pub async fn read_chunk(
    engine: &Engine,
    node: u32,
    (job, key): (&str, &str),
    from: u64,
) -> Option<Vec<u8>> {
    if node != engine.identity.node_id {
        let member = engine.applied.state().members.get(&node)?.raft_id;
        let request = peer_rpc::build_get_request(format!("/printed/{job}/{key}/{from}"));
        return engine
            .cluster
            .request_peer(member, request, 3 * NODE_WAIT)
            .await
            .ok()
            .map(Into::into);
    }
    let mut chunk = Vec::new();
    while chunk.len() < CHUNK_BYTES
        && let Ok(tail) =
            engine.host.read_output_from(job, key, from.saturating_add(chunk.len() as u64)).await
        && !tail.bytes.is_empty()
    {
        chunk.extend(tail.bytes);
    }
    Some(chunk)
}

/// Decodes a slice of output as UTF-8, and drops partial characters at both ends.
fn decode_utf8_fragment(bytes: &[u8]) -> String {
    let inside = |byte: &u8| byte & 0b1100_0000 == 0b1000_0000;
    let begin = bytes.iter().take(3).take_while(|byte| inside(byte)).count();
    let aligned = bytes.get(begin..).unwrap_or_default();
    let end = match std::str::from_utf8(aligned) {
        Err(error) if error.error_len().is_none() => error.valid_up_to(),
        _ => aligned.len(),
    };
    String::from_utf8_lossy(aligned.get(..end).unwrap_or_default()).into_owned()
}

impl PeerRequest for CommandOutputTailRequest {
    const ROUTE: Route = Route::post("output");
    type Response = CommandOutputTail;

    async fn serve(self, engine: &Arc<Engine>) -> Result<Self::Response, Refusal> {
        // The requesting node has checked the caller's rights.
        let tail = read_local_output_tail(engine, &self).await;
        tail.ok_or(Refusal(StatusCode::NOT_FOUND, "no such command runs here"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fragment_is_trimmed_to_character_boundaries() {
        let text = "aé€b".as_bytes();
        assert_eq!(decode_utf8_fragment(text), "aé€b");
        assert_eq!(decode_utf8_fragment(&text[2..]), "€b");
        assert_eq!(decode_utf8_fragment(&text[4..]), "b");
        assert_eq!(decode_utf8_fragment(&text[..5]), "aé");
        assert_eq!(decode_utf8_fragment(&[0xff, b'x']), "\u{fffd}x");
        assert_eq!(decode_utf8_fragment(&[]), "");
    }
}
