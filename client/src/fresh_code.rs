//! Gives a code of the second factor when a job asks for a fresh one.

use crate::error::Error;
use crate::json_rpc::request_body;
use crate::rpc_caller::{OutgoingRpcCall, RetryingRpcSender};
use serde_json::json;
use std::time::Duration;
use tiebeam_proto::{ErrorCode, RpcError};

impl RetryingRpcSender {
    /// Asks for codes until one is accepted. Returns the last refusal if nobody gives one.
    pub(crate) async fn give_code(&self, mut refusal: RpcError) -> Result<(), Error> {
        while let Some(code) = self.timeouts.ask_for_code.and_then(|ask| ask(&refusal)) {
            let call = OutgoingRpcCall {
                method: "user_verify",
                params: json!([code]),
                repeatable: false,
                login: true,
                server_wait: Duration::ZERO,
            };
            match self.send_with_retries(&call, request_body(call.method, &call.params)).await {
                Err(Error::Rpc(error)) if error.code == ErrorCode::CodeRequired => refusal = error,
                answer => return answer.map(drop),
            }
        }
        Err(Error::Rpc(refusal))
    }
}
