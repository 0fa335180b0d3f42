//! Implements the API server's `DaemonApiService` trait for clients: authentication, routing and
//! RPC methods.

use crate::background::certificates::renewal;
use crate::cluster::master_succession;
use crate::engine::Engine;
use crate::engine::login_validity;
use crate::local::settings::FollowerRpcRoutingMode;
use crate::pipeline::submit::format_request_source;
use crate::service::joining::handler;
use crate::service::rpc_methods;
use futures_util::future::BoxFuture;
use http::StatusCode;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;
use tiebeam_core::State;
use tiebeam_core::membership::RaftId;
use tiebeam_core::public_url::WebConsolePublicUrl;
use tiebeam_jobs::shared::sign_on::Source;
use tiebeam_proto::{ErrorCode, Params, RpcError};
use tiebeamd_front::bucket_request_types::{
    BucketEndpointErrorResponse, BucketHttpReply, IncomingBucketUploadBody,
    IncomingFileBucketHttpRequest,
};
use tiebeamd_front::service_trait::{
    AlertState, AuthenticatedCaller, CallerAuthenticator, DaemonApiService, LoginError,
    LoginSourceAddress, MasterHostAndName, MasterLocation, NodeHealthReporter, NodeJoinHttpRequest,
    RequestCredentials, RpcCallContext, RpcMethodDirectory, RpcMethodPlacement, RpcResult,
    SubscriberEventStream, WebConsoleLoginCredential, WebSocketLoginValidity,
};
use zeroize::Zeroizing;

/// The maximum number of times that a call is retried because the master changed.
const MOVES_MAX: u32 = 3;

/// Serves client calls with the engine.
pub struct ClientRpcService(pub Arc<Engine>);

impl ClientRpcService {
    fn engine(&self) -> &Engine {
        &self.0
    }
}

pub(super) async fn log_in(
    engine: Arc<Engine>,
    credentials: RequestCredentials,
    source: LoginSourceAddress,
) -> Result<Arc<AuthenticatedCaller>, LoginError> {
    let source = format_request_source(source);
    Ok(Arc::new(super::login::authenticate(&engine, credentials, &source).await?.caller))
}

/// Runs a call locally if this node is the master, and forwards it otherwise. Retries if the master
/// changed before anything was proposed.
pub(super) async fn run_or_forward(
    engine: &Arc<Engine>,
    call: RpcCallContext,
    method: &str,
    mut params: Params,
) -> Result<Value, RpcError> {
    let mut moves = 0;
    let mut was_lost = false;
    let answer = loop {
        let here = engine.is_master();
        let begun = Instant::now();
        let given = params.clone();
        let answer = match here {
            true => rpc_methods::dispatch_call(engine.clone(), call.clone(), method, given)
                .await
                .and_then(RpcResult::into_tree),
            false => {
                crate::service::forward_to_master::call_master(
                    engine,
                    &call,
                    method,
                    given,
                    &mut was_lost,
                )
                .await
            }
        };
        moves += 1;
        let is_no_master = matches!(&answer, Err(error) if error.code == ErrorCode::NoMaster);
        if !is_no_master {
            break answer;
        }
        if engine.is_master() == here || moves > MOVES_MAX {
            let alone = crate::service::masterless_reads::answer_locally(
                engine,
                &call,
                method,
                params.clone(),
            )
            .await;
            break alone.unwrap_or(answer);
        }
        crate::service::forward_to_master::subtract_elapsed_from_timeout(
            method,
            &mut params,
            begun.elapsed(),
        );
    };
    match answer {
        Err(error) if was_lost => {
            Err(crate::service::forward_to_master::error_after_loss(method, &params, error))
        }
        answer => answer,
    }
}

impl DaemonApiService for ClientRpcService {
    fn node_id(&self) -> u32 {
        self.engine().identity.node_id
    }

    fn master_location(&self) -> MasterLocation {
        let engine = self.engine();
        if engine.is_master() {
            return MasterLocation::Here;
        }
        match crate::service::forward_to_master::master_address(engine) {
            // This node is elected, but not ready until it has applied the first entry of its term.
            _ if engine.role.borrow().leads => MasterLocation::NoMaster,
            Some(address) => MasterLocation::Master { address },
            None => MasterLocation::NoMaster,
        }
    }

    fn election(&self) -> Option<BoxFuture<'_, ()>> {
        let cluster = &self.engine().cluster;
        if cluster.is_electing() { Some(Box::pin(cluster.wait_for_election())) } else { None }
    }

    fn forwards_to_master(&self) -> bool {
        self.engine().settings.load().rpc.on_follower == FollowerRpcRoutingMode::Forward
    }

    fn accepts_calls_without_master(&self) -> bool {
        true
    }

    fn can_answer_without_master(&self, method: &str, params: &Params) -> bool {
        crate::service::masterless_reads::can_answer_locally(method, params)
            && self.master_location() == MasterLocation::NoMaster
    }

    fn needs_majority(&self, method: &str, params: &Params) -> bool {
        let query = match params {
            Params::Positional(list) => list.first(),
            Params::Named(map) => map.get("query"),
        };
        self.method_placement(method) == RpcMethodPlacement::Watch
            && query.is_some_and(|query| query["stale"] != true)
    }

    fn call(
        &self,
        call: RpcCallContext,
        method: String,
        params: Params,
    ) -> BoxFuture<'static, Result<RpcResult, RpcError>> {
        let engine = self.0.clone();
        let class = self.method_placement(&method);
        let may_forward = self.forwards_to_master()
            || call.source == LoginSourceAddress::Unix
            || call.policy.forwards
            || self.can_answer_without_master(&method, &params);
        Box::pin(async move {
            if class != RpcMethodPlacement::Master || !may_forward {
                return rpc_methods::dispatch_call(engine, call, &method, params).await;
            }
            Box::pin(run_or_forward(&engine, call, &method, params)).await.map(RpcResult::Tree)
        })
    }

    fn subscribe(
        &self,
        caller: Arc<AuthenticatedCaller>,
        filter: Value,
    ) -> BoxFuture<'static, Result<SubscriberEventStream, RpcError>> {
        let engine = self.0.clone();
        Box::pin(
            async move { rpc_methods::open_subscription(engine, caller.user.clone(), &filter) },
        )
    }

    fn consul(&self) -> Option<&dyn tiebeamd_front::consul::Backend> {
        Some(self)
    }

    fn has_done_nothing(&self, user: &str, request_id: &str) -> bool {
        let state = self.engine().applied.state();
        let job = state.requests.job_of(user, request_id);
        let record = job.and_then(|id| self.engine().job_record(id).ok()?);
        record.is_some_and(|(record, _)| match record.outcome {
            Some(tiebeam_proto::Outcome::Declined) => true,
            Some(tiebeam_proto::Outcome::Failed) => record.commands.is_empty(),
            _ => false,
        })
    }

    fn count_alert(&self, state: AlertState) {
        self.engine().metrics.alerts.get_or_create(&[("state", state.name())]).inc();
    }

    fn is_plugin_job(&self, name: &str) -> bool {
        let job = tiebeam_jobs::find_available_job(&self.engine().applied.state(), name);
        job.is_some_and(|job| job.declaration.plugin.is_some())
    }

    fn handle_join_request(
        &self,
        call: NodeJoinHttpRequest,
    ) -> BoxFuture<'static, Result<tiebeamd_front::http_response::ByteStream, (StatusCode, Value)>>
    {
        Box::pin(handler::handle_join(self.0.clone(), call))
    }

    fn handle_bucket_request<'a>(
        &self,
        request: IncomingFileBucketHttpRequest,
        body: &'a mut IncomingBucketUploadBody,
    ) -> BoxFuture<'a, Result<BucketHttpReply, BucketEndpointErrorResponse>> {
        Box::pin(super::buckets::handle_request(self.0.clone(), request, body))
    }

    fn download_command_output(&self, code: String) -> BoxFuture<'static, Result<Vec<u8>, String>> {
        Box::pin(super::console_sessions::download_command_output(self.0.clone(), code))
    }
}

impl CallerAuthenticator for ClientRpcService {
    fn login(
        &self,
        credentials: RequestCredentials,
        source: LoginSourceAddress,
    ) -> BoxFuture<'static, Result<Arc<AuthenticatedCaller>, LoginError>> {
        Box::pin(log_in(self.0.clone(), credentials, source))
    }

    fn login_status(&self, caller: &AuthenticatedCaller) -> WebSocketLoginValidity {
        login_validity::login_status(self.engine(), caller)
    }

    fn wait_for_ca_change(&self) -> BoxFuture<'static, ()> {
        let engine = self.0.clone();
        let steps = engine.applied.state().ca.steps;
        Box::pin(async move { renewal::wait_for_next_step(&engine, steps).await })
    }

    fn wait_until_revoked(&self, caller: Arc<AuthenticatedCaller>) -> BoxFuture<'static, ()> {
        let engine = self.0.clone();
        Box::pin(async move { login_validity::wait_until_login_revoked(&engine, &caller).await })
    }

    /// The cookie name includes the cluster id, because browsers share cookies between all ports of
    /// a host.
    fn console_cookie_name(&self) -> Option<String> {
        self.0
            .settings
            .load()
            .console
            .enabled
            .then(|| format!("__Host-tiebeam-{}", self.0.applied.state().cluster.id))
    }

    fn has_oidc(&self) -> bool {
        Source::Oidc.revision(&self.0.applied.state()).is_some()
    }

    fn open_console_session(
        &self,
        proof: WebConsoleLoginCredential,
        key: Zeroizing<String>,
        source: LoginSourceAddress,
    ) -> BoxFuture<'static, Result<(Zeroizing<String>, Value), LoginError>> {
        Box::pin(super::console_sessions::open_session(self.0.clone(), proof, key, source))
    }

    fn origin_allowed(&self, origin: &str) -> bool {
        let public = || WebConsolePublicUrl::from_config(&self.engine().applied.state().config);
        self.engine().settings.load().rpc.origins.iter().any(|allowed| allowed == origin)
            || public().is_some_and(|public| public.origin == origin)
    }

    fn host_allowed(&self, host: &str) -> bool {
        // An IPv6 address has many spellings.
        let address = host.parse::<std::net::Ipv6Addr>().ok();
        let is_host = |known: &str| {
            known.eq_ignore_ascii_case(host) || address.is_some_and(|it| known.parse() == Ok(it))
        };
        let settings = self.engine().settings.load();
        if settings.rpc.hosts.iter().any(|allowed| is_host(allowed)) {
            return true;
        }
        // Search the `nodes` section of the configuration for the host name without copying the
        // section, because the host check runs for every HTTP request.
        let state = self.engine().applied.state();
        let mut nodes = state.config.children(&["nodes"]);
        let is_member = nodes.any(|(_, node)| {
            let address =
                node.string_field("address").and_then(crate::local::settings::split_host_port);
            node.string_field("name").is_some_and(is_host)
                || address.is_some_and(|(address, _)| is_host(address))
        });
        let metrics = settings.metrics.listen.map(|address| address.ip().to_string());
        is_member
            || metrics.is_some_and(|own| is_host(&own) || host.eq_ignore_ascii_case("localhost"))
            || settings.certificate_hosts().iter().any(|own| is_host(own))
            || WebConsolePublicUrl::from_config(&state.config)
                .is_some_and(|public| is_host(&public.host))
    }
}

impl NodeHealthReporter for ClientRpcService {
    fn master(&self) -> Option<MasterHostAndName> {
        let engine = self.engine();
        let leader = engine.cluster.online_leader()?;
        let node = RaftId(leader).node();
        let entry = engine.applied.state().config.redacted_value(&State::node_path(node))?;
        let address = entry["address"].as_str()?;
        let (host, _) = crate::local::settings::split_host_port(address)?;
        let name = entry["name"].as_str()?.to_owned();
        Some(MasterHostAndName { host: host.to_owned(), name, endpoint: address.to_owned() })
    }

    fn confirm_leadership_with_quorum(&self) -> BoxFuture<'static, bool> {
        let engine = self.0.clone();
        Box::pin(async move {
            // A quorum must confirm the leadership within one election timeout.
            let confirmed = engine.master_state();
            let in_time = tokio::time::timeout(engine.cluster.election_timeout(), confirmed);
            engine.is_master() && matches!(in_time.await, Ok(Ok(_)))
        })
    }

    fn is_database_primary(&self, name: &str) -> bool {
        let engine = self.engine();
        let database = tiebeam_databases::config::database(&engine.applied.state(), name);
        database.is_some_and(|database| engine.is_writable_primary(&database))
    }

    fn is_database_standby(&self, name: &str) -> bool {
        let engine = self.engine();
        let database = tiebeam_databases::config::database(&engine.applied.state(), name);
        database.is_some_and(|database| engine.is_current_standby(&database))
    }

    fn liveness(&self) -> (bool, Value) {
        (true, json!({"live": true, "version": env!("CARGO_PKG_VERSION")}))
    }

    fn readiness(&self) -> (bool, Value) {
        let engine = self.engine();
        let state = engine.applied.state();
        let led = engine.cluster.online_leader().is_some();
        let is_complete = engine.history.gaps(state.chain.floor_index.max(1)).is_empty();
        let caught_up = engine.cluster.is_caught_up();
        // A node that lacks history records is normally not ready until it has fetched them from a
        // peer. A sole voter has no such peer, so it counts as ready and only reports the missing
        // records.
        let alone = master_succession::is_only_voter(&state, engine.identity.node_id);
        // A follower that cannot write its history falls behind, and nothing else shows that here.
        let is_stuck =
            engine.history_thread.metrics().waits_for_room.load(Relaxed) && !engine.is_master();
        let is_current = led && (is_complete || alone) && caught_up && !is_stuck;
        // Jobs leave a node out until the master has noted the end of its join.
        let is_joining = state.members.get(&engine.identity.node_id).is_some_and(|it| it.joining);
        let ready = is_current && !is_joining && !engine.stop.is_cancelled();
        let problems = crate::background::health::problems(engine).into_iter();
        let about = json!({
            "ready": ready,
            "master": engine.is_master(),
            "caught_up": caught_up,
            "history_whole": is_complete,
            "applied": state.applied,
            "revision": state.revision,
            "problems": Vec::from_iter(problems.map(|problem| problem.text)),
        });
        (ready, about)
    }

    fn applied_index(&self) -> u64 {
        self.engine().applied.state().applied
    }

    fn may_read_metrics(&self, caller: &AuthenticatedCaller) -> bool {
        let state = self.engine().applied.state();
        caller.user == "root" || state.is_in_any_group(&caller.user, &["monitor", "root", "exaadm"])
    }

    fn metrics_text(&self) -> String {
        crate::background::health::prometheus_metrics::render_metrics(self.engine())
    }
}

impl RpcMethodDirectory for ClientRpcService {
    fn is_read_only(&self, method: &str, params: &Params) -> bool {
        if method != "job_exec" {
            return matches!(
                method,
                "job_info"
                    | "job_result"
                    | "job_output"
                    | "job_history"
                    | "job_file"
                    | "history_export"
                    | "values"
            );
        }
        let job = super::rpc_methods::requested_job_name(params).and_then(|name| {
            tiebeam_jobs::find_available_job(&self.engine().applied.state(), name)
        });
        job.is_some_and(|job| job.declaration.kind == tiebeam_proto::Kind::Read)
    }

    fn method_names(&self) -> Vec<&'static str> {
        rpc_methods::METHODS.iter().map(|method| method.name).collect()
    }

    fn method_placement(&self, method: &str) -> RpcMethodPlacement {
        rpc_methods::find_method(method).map_or(RpcMethodPlacement::Unknown, |method| method.class)
    }

    fn method_help(&self, method: &str) -> Option<String> {
        rpc_methods::find_method(method).map(|method| method.help.to_owned())
    }

    fn method_signatures(&self, method: &str) -> Option<Vec<Vec<&'static str>>> {
        rpc_methods::find_method(method)
            .map(|m| m.signatures.iter().map(|form| form.to_vec()).collect())
    }

    fn openrpc_document(&self) -> Value {
        rpc_methods::openrpc_document::build_openrpc_document(&self.engine().applied.state())
    }

    fn job_name_exists(&self, name: &str) -> bool {
        // Some job names are reserved for jobs that this version does not provide. Report those
        // names as existing too, so that a call to one of them gets an error that says that the
        // name is reserved.
        tiebeam_jobs::find_available_job(&self.engine().applied.state(), name).is_some()
            || tiebeam_jobs::shared::future_job_names::is_reserved_job_name(name)
    }
}
