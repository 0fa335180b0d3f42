//! Default implementations of the [`JobEnvironment`] traits, for tests and the simulation.
//!
//! A test implements a trait such as `StubClock` and overrides only the methods that its jobs need.
//! Every other method returns an error or an empty value, or panics if its return type allows
//! neither.

use super::TaskKind;
use super::*;
use crate::shared::node_facts::NodeFacts;
use tiebeam_devices::check::FailureKind;

/// A stub that uses the default of every method.
pub struct DefaultJobEnvironmentStub;

impl StubClock for DefaultJobEnvironmentStub {}
impl StubSecrets for DefaultJobEnvironmentStub {}
impl StubHistory for DefaultJobEnvironmentStub {}
impl StubCluster for DefaultJobEnvironmentStub {}
impl StubDevices for DefaultJobEnvironmentStub {}
impl StubDatabases for DefaultJobEnvironmentStub {}
impl StubCommands for DefaultJobEnvironmentStub {}
impl StubFiles for DefaultJobEnvironmentStub {}

fn not_provided_error(method: &str) -> JobError {
    JobError::Failed(format!("this test does not provide `{method}`"))
}

#[allow(clippy::panic, reason = "only tests call this")]
fn panic_not_provided<T>(method: &str) -> T {
    panic!("{}", not_provided_error(method))
}

/// Declares a stub trait with default methods, and implements the real trait for every type that
/// implements the stub. The async methods come last.
macro_rules! stub {
    ($stub:ident for $real:ident; $(
        fn $name:ident(&$this:ident $(, $param:ident: $kind:ty)*) -> $result:ty $default:block
    )* $(
        async fn $async_name:ident(&$async_this:ident $(, $async_param:ident: $async_kind:ty)*)
            -> $async_result:ty { $($async_default:tt)* }
    )*) => {
        #[doc = concat!("[`", stringify!($real), "`] with a default for every method.")]
        #[allow(unused_variables, clippy::unused_unit)]
        #[async_trait]
        pub trait $stub: Send + Sync {
            $(fn $name(&$this $(, $param: $kind)*) -> $result $default)*
            $(async fn $async_name(&$async_this $(, $async_param: $async_kind)*) -> $async_result {
                $($async_default)*
            })*
        }

        #[allow(clippy::unused_unit)]
        #[async_trait]
impl<T: $stub> $real for T {
            $(fn $name(&$this $(, $param: $kind)*) -> $result {
                $stub::$name($this $(, $param)*)
            })*
            $(async fn $async_name(&$async_this $(, $async_param: $async_kind)*) -> $async_result {
                $stub::$async_name($async_this $(, $async_param)*).await
            })*
        }
    };
}

stub! {
    StubJobEnvironment for JobEnvironment;
    fn clock(&self) -> &dyn Clock { &DefaultJobEnvironmentStub }
    fn secrets(&self) -> &dyn Secrets { &DefaultJobEnvironmentStub }
    fn history(&self) -> &dyn History { &DefaultJobEnvironmentStub }
    fn cluster(&self) -> &dyn Cluster { &DefaultJobEnvironmentStub }
    fn devices(&self) -> &dyn Devices { &DefaultJobEnvironmentStub }
    fn databases(&self) -> &dyn Databases { &DefaultJobEnvironmentStub }
    fn files(&self) -> &dyn Files { &DefaultJobEnvironmentStub }
    fn commands(&self) -> &dyn Commands { &DefaultJobEnvironmentStub }
    fn own_job(&self) -> Option<Arc<tiebeam_core::Job>> { None }
    fn recorded_value(&self, key: &str) -> Option<Value> { None }
    fn latest_state(&self) -> Arc<State> { panic_not_provided("latest_state") }
    fn report_progress(&self, percent: u8, text: &str) -> () {}
    async fn try_acquire_lock(&self, lock: PathLock) -> Result<(), JobError> {
        Err(not_provided_error("try_acquire_lock"))
    }
    async fn record_value(&self, key: &str, value: Value) -> Result<Value, JobError> {
        Err(not_provided_error("record_value"))
    }
    async fn run_child(&self, part: ChildJobRequest) -> Result<Arc<JobRecord>, JobError> {
        Err(not_provided_error("run_child"))
    }
}

stub! {
    StubCommands for Commands;
    fn find_command_missed_by_replay(&self, asked: &BTreeSet<String>) -> Option<String> { None }
    async fn run_command(&self, request: CommandRequest)
        -> Result<CommandRecord, JobError> {
        Err(not_provided_error("run_command"))
    }
    async fn command_program_result(&self, key: &str) -> Result<PluginResultFile, JobError> {
        Ok(PluginResultFile::default())
    }
}

stub! {
    StubClock for Clock;
    fn now(&self) -> Time { Time::default() }
    fn suspect_offset_us(&self) -> Option<i64> { None }
    fn clock_error_us(&self) -> i64 { StubClock::suspect_offset_us(self).unwrap_or(0) }
    fn cluster_time_us(&self) -> u64 { 0 }
    fn now_for_expiry_checks(&self) -> Now {
        let clock_us = StubClock::cluster_time_us(self);
        Now { clock_us, wall: StubClock::now(self) }
    }
    fn time_zone(&self, name: &str) -> Option<jiff::tz::TimeZone> { None }
    async fn sleep(&self, milliseconds: u64) -> () { panic_not_provided("sleep") }
    async fn sleep_despite_stop(&self, milliseconds: u64) -> () {
        StubClock::sleep(self, milliseconds).await
    }
}

stub! {
    StubSecrets for Secrets;
    fn check_precomputed_hash(&self, hash: &str) -> Result<(), JobError> {
        Err(not_provided_error("check_precomputed_hash"))
    }
    fn seal(&self, place: &ConfigPath, value: &Value) -> Result<SealedSecret, JobError> {
        Err(not_provided_error("seal"))
    }
    fn open(&self, sealed: &str) -> Result<Value, JobError> { Err(not_provided_error("open")) }
    fn is_ciphertext_of(&self, sealed: &str, value: &Value) -> bool { false }
    fn derive(&self, purpose: &str, subject: &str) -> DerivedSecret {
        panic_not_provided("derive")
    }
    fn derive_secret_plaintext(&self, purpose: &str, subject: &str) -> Result<String, JobError> {
        Err(not_provided_error("derive_secret_plaintext"))
    }
    fn check_certificate(&self, offer: &CertificateCheck)
        -> Result<ValidChain, JobError>
    {
        Err(not_provided_error("check_certificate"))
    }
    fn certificates(&self) -> Value { panic_not_provided("certificates") }
    fn ca_fingerprint(&self) -> Result<String, JobError> {
        Err(not_provided_error("ca_fingerprint"))
    }
    async fn hash_password(&self, password: String) -> Result<String, JobError> {
        Err(not_provided_error("hash_password"))
    }
}

stub! {
    StubHistory for History;
    fn record_of_revision(&self, revision: u64) -> Result<Option<Arc<JobRecord>>, JobError> {
        Err(not_provided_error("record_of_revision"))
    }
    fn account_first_job_sequence(&self, user: &str) -> u64 { 0 }
    fn find_job_by_id(&self, id: &str) -> Result<Option<Seen>, JobError> {
        Err(not_provided_error("find_job_by_id"))
    }
    fn previous_successful_job(&self, job: &Seen) -> Result<Option<Seen>, JobError> {
        Err(not_provided_error("previous_successful_job"))
    }
    fn config_at_revision(&self, revision: u64) -> Result<ConfigTree, JobError> {
        Err(not_provided_error("config_at_revision"))
    }
    fn job_record(&self, job: &str) -> Option<Arc<JobRecord>> { None }
    fn job_progress_text(&self, job: &str) -> Option<String> { None }
    async fn read_history(&self, reading: HistoryReadFn) -> Result<Value, JobError> {
        Err(not_provided_error("read_history"))
    }
    async fn make_checkpoint(&self) -> Result<SignedCheckpoint, JobError> {
        Err(not_provided_error("make_checkpoint"))
    }
    async fn verify_history(&self) -> Result<Value, JobError> {
        Err(not_provided_error("verify_history"))
    }
}

stub! {
    StubCluster for Cluster;
    fn master_and_term(&self) -> (u32, u64) { panic_not_provided("master_and_term") }
    fn node_facts(&self, node: u32) -> NodeFacts { panic_not_provided("node_facts") }
    fn node_state(&self, node: u32) -> MemberLiveness { panic_not_provided("node_state") }
    fn heard_from_node_since(&self, node: u32, since_us: u64) -> bool { true }
    fn has_applied(&self, node: u32, index: u64) -> bool { true }
    fn link_fault(&self, node: u32) -> Option<String> { None }
    fn survivable_losses(&self) -> usize { 0 }
    fn node_boot_time(&self, node: u32) -> Option<String> { None }
    fn problems(&self) -> Vec<Problem> { panic_not_provided("problems") }
    fn last_background_task_error(&self, kind: TaskKind, subject: &str) -> Option<String> { None }
    fn is_caught_up(&self, node: u32) -> bool { panic_not_provided("is_caught_up") }
    async fn wait_for_config_published(&self, node: u32, revision: u64, timeout_s: u64)
        -> bool
    {
        panic_not_provided("wait_for_config_published")
    }
    async fn query_or_restart_daemon(&self, node: u32, ending: String)
        -> Option<DaemonProcessInfo>
    {
        None
    }
    async fn preview_rollout(&self, node: u32, work: super::NodeWork)
        -> Option<super::TemplateRolloutStepResult>
    {
        None
    }
    async fn survey_servers(&self) -> std::sync::Arc<crate::framework::servers::Survey> {
        Default::default()
    }
    async fn test_feed(&self, name: String) -> Result<(), String> {
        Err(not_provided_error("test_feed").to_string())
    }
    async fn test_directory(&self, name: Option<String>) -> Result<Vec<Value>, String> {
        Err(not_provided_error("test_directory").to_string())
    }
    async fn transfer_leadership(&self, to: &[u32]) -> Result<(), JobError> {
        Err(not_provided_error("transfer_leadership"))
    }
    async fn write_support_archive(&self, request: SupportArchiveRequest)
        -> Result<WrittenSupportArchive, JobError>
    {
        Err(not_provided_error("write_support_archive"))
    }
}

stub! {
    StubDevices for Devices;
    async fn send_probe_request(&self, node: u32, survey: DevicePollRequest)
        -> DevicePollResult {
        let failure = FailureKind::Failed.into_failure("the test has no devices");
        Err(failure)
    }
    async fn call_image_store(&self, node: u32, request: FirmwareImageStoreRequest)
        -> Result<Value, String>
    {
        Err(not_provided_error("call_image_store").to_string())
    }
}

stub! {
    StubDatabases for Databases;
    async fn health(&self, name: String) -> Option<Health> {
        None
    }
    async fn query_volume_on_node(&self, node: u32, request: NodeRequest)
        -> Result<Value, String>
    {
        Err(not_provided_error("query_volume_on_node").to_string())
    }
    async fn cancel_backup(&self, job: u64, user: String) -> Result<(), JobError> {
        Err(not_provided_error("cancel_backup"))
    }
    async fn propose_failover_step(&self, step: DatabaseFailoverStepProposal)
        -> Result<(), JobError>
    {
        Err(not_provided_error("propose_failover_step"))
    }
}

stub! {
    StubFiles for Files;
    fn is_file_unavailable(&self, path: &str) -> bool { false }
    fn bucketfs_port(&self) -> Option<u16> { None }
    async fn store_on_majority(&self, bytes: Vec<u8>) -> Result<FileDigestAndSize, JobError> {
        Err(not_provided_error("store_on_majority"))
    }
    async fn has_all_files(&self, node: u32) -> bool { true }
    async fn read_plugin_manifest(&self, archive: FileDigestAndSize)
        -> Result<PluginManifest, JobError>
    {
        Err(not_provided_error("read_plugin_manifest"))
    }
    async fn query_plugin_system_user(&self, node: u32, plugin: String)
        -> Result<String, String>
    {
        Err(not_provided_error("query_plugin_system_user").to_string())
    }
}
