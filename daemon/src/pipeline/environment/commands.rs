//! Runs a job's commands on the nodes.

use super::DaemonJobEnvironment;
use crate::pipeline::node_command_dispatch;
use async_trait::async_trait;
use std::collections::BTreeSet;
use tiebeam_executor::node_command_next_step::find_unrequested_logged_command;
use tiebeam_jobs::JobError;
use tiebeam_jobs::framework::environment::{CommandRequest, Commands, JobEnvironment};
use tiebeam_proto::plugin::PluginResultFile;
use tiebeam_proto::record::CommandRecord;
use tiebeam_proto::rollout::TemplateRolloutStep;

#[async_trait]
impl Commands for DaemonJobEnvironment {
    async fn run_command(&self, request: CommandRequest) -> Result<CommandRecord, JobError> {
        // Two kinds of command are allowed even in a dry run, because they change nothing: a
        // plug-in whose sandbox has no writable folder, and the diff step of a template rollout.
        let is_confined = request.plugin.as_ref().is_some_and(|run| run.writes.is_empty());
        let is_diff =
            request.template.as_ref().is_some_and(|it| it.step == TemplateRolloutStep::Diff);
        let live = self.facts.live.clone().filter(|_| is_confined || is_diff);
        let live = live.map_or_else(|| self.require_side_effects_allowed(), Ok);
        node_command_dispatch::run_node_command(&self.engine, live?, request).await
    }

    async fn command_program_result(&self, key: &str) -> Result<PluginResultFile, JobError> {
        let sealed = self.own_job().and_then(|job| job.command_by_key(key)?.sealed_result.clone());
        node_command_dispatch::decrypt_program_result(self.engine.clone(), sealed).await
    }

    fn find_command_missed_by_replay(&self, asked: &BTreeSet<String>) -> Option<String> {
        let live = self.facts.live.as_ref()?;
        find_unrequested_logged_command(&self.engine.applied.state(), live.sequence, asked)
    }
}
