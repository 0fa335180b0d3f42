//! Waits for a job's final record, which enters the history after the job's caller is answered.

use crate::crash::Failure;
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use tiebeam_testkit::PATIENCE;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Waits until the history has the job, and returns its `job_info`. `call` makes a JSON-RPC call.
///
/// # Errors
/// A call fails, or the record is not final within [`PATIENCE`].
pub async fn wait_for_final_record<E: ToString>(
    id: &Value,
    call: impl AsyncFn(&str, Value) -> Result<Value, E>,
) -> Result<Value, Failure> {
    let describe = |error: E| format!("the record of {id}: {}", error.to_string());
    // A page also lists live jobs, which have no index, and addenda, which have no stage.
    let is_final = |record: &Value| record["index"].is_u64() && record["stage"].is_string();
    let begun = Instant::now();
    loop {
        let page = call("job_history", json!([{"job": id}])).await.map_err(describe)?;
        if page["records"].as_array().into_iter().flatten().any(is_final) {
            return Ok(call("job_info", json!([id])).await.map_err(describe)?);
        }
        if begun.elapsed() > PATIENCE {
            return Err(format!("{id} has no final record within {PATIENCE:?}: {page}").into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
