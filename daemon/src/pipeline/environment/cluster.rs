//! Gives jobs the master's view of the nodes, and sends their requests to them.

use super::DaemonJobEnvironment;
use crate::background::health;
use crate::cluster::master_succession;
use crate::cluster::peer_rpc::RESPONSE_TIMEOUT;
use crate::pipeline::daemon_restart_request::RestartRequest;
use crate::pipeline::leadership_transfer::transfer_leadership;
use async_trait::async_trait;
use serde_json::Value;
use std::time::Duration;
use tiebeam_core::access::user_name_reuse::Visibility;
use tiebeam_core::job::wait::Wait;
use tiebeam_core::membership::MemberLiveness;
use tiebeam_history::timeline::Problem;
use tiebeam_jobs::JobError;
use tiebeam_jobs::framework::environment::{
    Clock, Cluster, DaemonProcessInfo, JobEnvironment, SupportArchiveRequest, TaskKind,
    WrittenSupportArchive,
};
use tiebeam_jobs::shared::node_facts::NodeFacts;
use tiebeam_proto::rollout::TemplateRolloutStepResult;

#[async_trait]
impl Cluster for DaemonJobEnvironment {
    fn job_wait(&self, id: &str, viewer: &Visibility) -> Option<Wait> {
        crate::pipeline::job_wait::wait_of(&self.engine, id, viewer)
    }

    fn master_and_term(&self) -> (u32, u64) {
        (self.engine.identity.node_id, self.engine.role.borrow().term)
    }

    fn node_facts(&self, node: u32) -> NodeFacts {
        health::node_facts(&self.engine, node)
    }

    fn node_state(&self, node: u32) -> MemberLiveness {
        self.engine.cluster.node_liveness(node)
    }

    fn heard_from_node_since(&self, node: u32, since_us: u64) -> bool {
        let elapsed = Duration::from_micros(self.cluster_time_us().saturating_sub(since_us));
        let raft_id = self.latest_state().members.get(&node).map(|member| member.raft_id);
        let ago = raft_id.and_then(|raft_id| self.engine.cluster.since_last_contact(raft_id));
        node == self.engine.identity.node_id || ago.is_some_and(|ago| ago < elapsed)
    }

    fn has_applied(&self, node: u32, index: u64) -> bool {
        let raft_id = self.latest_state().members.get(&node).map(|member| member.raft_id);
        let report = raft_id.and_then(|raft_id| self.engine.cluster.last_member_report(raft_id));
        node == self.engine.identity.node_id || report.is_some_and(|it| it.applied >= index)
    }

    fn link_fault(&self, node: u32) -> Option<String> {
        health::links::fault_of_link_to(&self.engine, node)
    }

    fn survivable_losses(&self) -> usize {
        health::links::survivable_losses(&self.engine)
    }

    fn node_boot_time(&self, node: u32) -> Option<String> {
        health::node_facts(&self.engine, node).booted
    }

    fn problems(&self) -> Vec<Problem> {
        health::problems(&self.engine)
    }

    async fn wait_for_config_published(&self, node: u32, revision: u64, timeout_s: u64) -> bool {
        let wait = async move {
            let limit = std::time::Duration::from_secs(timeout_s);
            if node == self.engine.identity.node_id {
                let wait = self.engine.published.wait_for(revision);
                return tokio::time::timeout(limit, wait).await.is_ok();
            }
            let published = || {
                let state = self.engine.applied.state();
                let member = state.members.get(&node)?.raft_id;
                self.engine.cluster.last_member_report(member).map(|report| report.published)
            };
            let wait = async {
                while published() < Some(revision) {
                    tokio::time::sleep(std::time::Duration::from_millis(20)).await;
                }
            };
            tokio::time::timeout(limit, wait).await.is_ok()
        };
        self.await_unless_stopped(wait).await.unwrap_or(false)
    }

    async fn query_or_restart_daemon(
        &self,
        node: u32,
        ending: String,
    ) -> Option<DaemonProcessInfo> {
        self.engine.request(node, RestartRequest { ending }, RESPONSE_TIMEOUT).await.ok()
    }

    async fn survey_servers(&self) -> std::sync::Arc<tiebeam_jobs::framework::servers::Survey> {
        crate::features::templates::servers::survey(&self.engine).await
    }

    async fn preview_rollout(
        &self,
        node: u32,
        work: tiebeam_jobs::framework::environment::NodeWork,
    ) -> Option<TemplateRolloutStepResult> {
        crate::features::templates::preview::preview_on(&self.engine, node, work).await
    }

    async fn test_feed(&self, name: String) -> Result<(), String> {
        let job = self.require_side_effects_allowed().map(|live| live.id).unwrap_or_default();
        crate::features::feeds::send_test_notification(&self.engine, &name, &job).await
    }

    async fn test_directory(&self, name: Option<String>) -> Result<Vec<Value>, String> {
        self.engine.test_directory(name.as_deref()).await
    }

    fn last_background_task_error(&self, kind: TaskKind, subject: &str) -> Option<String> {
        self.engine.background_task_errors.errors_of_kind(kind).remove(subject)
    }

    fn is_caught_up(&self, node: u32) -> bool {
        master_succession::is_nearly_caught_up(
            &self.engine.cluster,
            &self.engine.applied.state(),
            node,
        )
    }

    async fn transfer_leadership(&self, to: &[u32]) -> Result<(), JobError> {
        transfer_leadership(&self.engine, to).await
    }

    async fn write_support_archive(
        &self,
        request: SupportArchiveRequest,
    ) -> Result<WrittenSupportArchive, JobError> {
        let job = self.facts.live.as_ref().map_or_else(String::new, |live| live.id.clone());
        health::support_archive::create_support_archive(&self.engine, &job, request).await
    }
}
