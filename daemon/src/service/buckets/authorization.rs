//! Authenticates and authorizes HTTP requests for a bucket. A client logs in either as `r` (read)
//! or `w` (write) with the bucket's password, or as a cluster user who may run the bucket's file
//! jobs.

use crate::auth::AccessDetails;
use crate::auth::LoginDenied;
use crate::engine::Engine;
use crate::engine::config_secrets::decrypt_secret;
use crate::pipeline::submit::format_request_source;
use crate::service::client_service::log_in;
use http::StatusCode;
use serde_json::json;
use std::sync::Arc;
use subtle::ConstantTimeEq;
use tiebeam_core::State;
use tiebeam_core::bucket_files::{self, READ_PASSWORD_KEY, SECTION, WRITE_PASSWORD_KEY};
use tiebeam_core::job::declaration::Params;
use tiebeamd_front::bucket_request_types::{
    BucketEndpointErrorResponse, FileBucketHttpOperation, IncomingFileBucketHttpRequest,
};
use tiebeamd_front::service_trait::{AuthenticatedCaller, LoginError, RequestCredentials};
use zeroize::Zeroizing;

fn login_error() -> BucketEndpointErrorResponse {
    let text = "log in as r or w with the bucket's password, or as a user in exabfsadm";
    BucketEndpointErrorResponse::new(StatusCode::UNAUTHORIZED, text)
}

fn busy_error() -> BucketEndpointErrorResponse {
    BucketEndpointErrorResponse::unavailable("too many logins wait to be verified; try again")
}

async fn log_in_to_bucket(
    engine: &Arc<Engine>,
    state: &State,
    (bucket, key): (&str, &'static str),
    password: &str,
    source: &str,
) -> Result<Arc<AuthenticatedCaller>, BucketEndpointErrorResponse> {
    let stored =
        decrypt_secret::<String>(engine, state, &[SECTION, bucket, key]).map(Zeroizing::new);
    // Compare digests and not the passwords themselves. Digests have a fixed length, so the
    // comparison time does not reveal the password's length.
    let digest = |text: &str| engine.keys.cluster.keyed_digest(text.as_bytes());
    let is_right = stored
        .is_some_and(|stored| digest(&stored).as_bytes().ct_eq(digest(password).as_bytes()).into());
    let user = bucket_files::pseudo_user_for_bucket(bucket);
    let revision = state.user_entry_revision(&user).unwrap_or(0);
    let engine = engine.clone();
    let source = source.to_owned();
    let login = tokio::spawn(async move {
        engine.auth.throttle_and_audit_bucket_login((&user, key), revision, is_right, &source).await
    });
    match login.await.unwrap_or(Err(LoginDenied::Busy)) {
        Ok(caller) => Ok(Arc::new(caller)),
        Err(LoginDenied::Busy) => Err(busy_error()),
        Err(_) => Err(login_error()),
    }
}

/// Checks that the user has the rights that the job `file_put` requires for this bucket. HTTP and
/// RPC therefore admit the same users.
fn check_user_rights(state: &State, user: &str, bucket: &str) -> Result<(), String> {
    let params = Params::from_iter([("path".to_owned(), json!(bucket))]);
    let needs = tiebeam_jobs::declared_rights(&tiebeam_jobs::FILE_UPLOAD.declaration, &params);
    state.authorize(user, &needs).map(drop).map_err(|denied| denied.to_string())
}

/// Verifies the request's credentials and rights, and makes its user the caller of `request.call`.
pub(super) async fn authorize(
    engine: &Arc<Engine>,
    state: &State,
    request: &mut IncomingFileBucketHttpRequest,
    bucket: &str,
) -> Result<(), BucketEndpointErrorResponse> {
    let source = format_request_source(request.call.source);
    let is_read = request.operation == FileBucketHttpOperation::Read;
    let (caller, rights) = match request.credentials.take().ok_or_else(login_error)? {
        RequestCredentials::Basic { user, password } if user == "r" || user == "w" => {
            let key = if user == "w" { WRITE_PASSWORD_KEY } else { READ_PASSWORD_KEY };
            let caller = log_in_to_bucket(engine, state, (bucket, key), &password, &source).await?;
            let refusal = || "the login r only reads; log in as w".to_owned();
            (caller, (is_read || user == "w").then_some(()).ok_or_else(refusal))
        }
        credentials => {
            let login = log_in(engine.clone(), credentials, request.call.source).await;
            let caller = login.map_err(|error| match error {
                LoginError::Wrong | LoginError::Refused(_) => login_error(),
                LoginError::CodeRequired => {
                    BucketEndpointErrorResponse::new(StatusCode::UNAUTHORIZED, error.to_string())
                }
                LoginError::NoMaster => busy_error(),
                LoginError::Unavailable(_) => BucketEndpointErrorResponse::new(
                    StatusCode::SERVICE_UNAVAILABLE,
                    error.to_string(),
                ),
            })?;
            let rights = check_user_rights(state, &caller.user, bucket);
            (caller, rights)
        }
    };
    if let Err(why) = rights {
        engine.auth.audit_denial(
            &caller.user,
            &source,
            &format!("bucket {bucket}"),
            AccessDetails::of(&caller.via),
        );
        return Err(BucketEndpointErrorResponse::new(StatusCode::FORBIDDEN, why));
    }
    if let Some(scheme) = request.scheme {
        let headers = &mut Arc::make_mut(&mut request.call.facts).headers;
        headers.insert("authorization".to_owned(), caller.redacted_authorization_header(scheme));
    }
    request.call.caller = Some(caller);
    Ok(())
}
