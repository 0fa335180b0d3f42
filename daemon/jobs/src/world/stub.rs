//! Default implementations of the [`World`] traits, for tests and the simulation.
//!
//! A test implements a trait such as `StubClock` and overrides only the methods that its jobs need.
//! Every other method returns an error or an empty value, or panics if its return type allows
//! neither.

use super::*;
use tiebeam_devices::check_result::CheckFailureKind;

type StubFuture<T> = BoxFuture<'static, T>;

/// A stub that uses the default of every method.
pub struct DefaultStub;

impl StubClock for DefaultStub {}
impl StubSecrets for DefaultStub {}
impl StubHistory for DefaultStub {}
impl StubCluster for DefaultStub {}
impl StubDevices for DefaultStub {}

fn not_provided(method: &str) -> JobError {
    JobError::Failed(format!("this test does not provide `{method}`"))
}

#[allow(clippy::panic, reason = "only tests call this")]
fn unexpected<T>(method: &str) -> T {
    panic!("{}", not_provided(method))
}

/// Declares a stub trait with default methods, and implements the real trait for every type that
/// implements the stub.
macro_rules! stub {
    ($stub:ident for $real:ident; $(
        fn $name:ident(&$this:ident $(, $param:ident: $kind:ty)*) -> $result:ty $default:block
    )*) => {
        #[doc = concat!("[`", stringify!($real), "`] with a default for every method.")]
        #[allow(unused_variables, clippy::unused_unit)]
        pub trait $stub: Send + Sync {
            $(fn $name(&$this $(, $param: $kind)*) -> $result $default)*
        }

        #[allow(clippy::unused_unit)]
        impl<T: $stub> $real for T {
            $(fn $name(&$this $(, $param: $kind)*) -> $result {
                $stub::$name($this $(, $param)*)
            })*
        }
    };
}

stub! {
    StubWorld for World;
    fn clock(&self) -> &dyn Clock { &DefaultStub }
    fn secrets(&self) -> &dyn Secrets { &DefaultStub }
    fn history(&self) -> &dyn History { &DefaultStub }
    fn cluster(&self) -> &dyn Cluster { &DefaultStub }
    fn devices(&self) -> &dyn Devices { &DefaultStub }
    fn command(&self, request: CommandRequest) -> StubFuture<Result<CommandRecord, JobError>> {
        Box::pin(async { Err(not_provided("command")) })
    }
    fn own_job(&self) -> Option<Arc<tiebeam_core::Job>> { None }
    fn acquire(&self, lock: Lock) -> StubFuture<Result<(), JobError>> {
        Box::pin(async { Err(not_provided("acquire")) })
    }
    fn unreplayed_command(&self, asked: &BTreeSet<String>) -> Option<String> { None }
    fn recorded(&self, key: &str) -> Option<Value> { None }
    fn record(&self, key: &str, value: Value) -> StubFuture<Result<Value, JobError>> {
        Box::pin(async { Err(not_provided("record")) })
    }
    fn run_child(&self, part: ChildJob) -> StubFuture<Result<Arc<JobRecord>, JobError>> {
        Box::pin(async { Err(not_provided("run_child")) })
    }
    fn latest_state(&self) -> Arc<State> { unexpected("latest_state") }
    fn submitted_to(&self) -> u32 { unexpected("submitted_to") }
    fn progress(&self, percent: u8, text: &str) -> () {}
}

stub! {
    StubClock for Clock;
    fn now(&self) -> Time { Time::default() }
    fn clock_off_us(&self) -> Option<i64> { None }
    fn clock_error_us(&self) -> i64 { StubClock::clock_off_us(self).unwrap_or(0) }
    fn clock_us(&self) -> u64 { 0 }
    fn expiry_clock(&self) -> Now {
        Now { clock_us: StubClock::clock_us(self), wall: StubClock::now(self) }
    }
    fn sleep(&self, milliseconds: u64) -> StubFuture<()> { unexpected("sleep") }
}

stub! {
    StubSecrets for Secrets;
    fn hash_password(&self, password: String) -> StubFuture<Result<String, JobError>> {
        Box::pin(async { Err(not_provided("hash_password")) })
    }
    fn check_ready_hash(&self, hash: &str) -> Result<(), JobError> {
        Err(not_provided("check_ready_hash"))
    }
    fn seal(&self, place: &Path, value: &Value) -> Result<SealedSecret, JobError> {
        Err(not_provided("seal"))
    }
    fn is_sealed_value(&self, sealed: &str, value: &Value) -> bool { false }
    fn derive(&self, purpose: &str, subject: &str) -> DerivedSecret { unexpected("derive") }
    fn check_certificate(&self, offer: &CertificateInput) -> Result<CheckedCertificate, JobError> {
        Err(not_provided("check_certificate"))
    }
    fn certificates(&self) -> Value { unexpected("certificates") }
    fn ca_fingerprint(&self) -> Result<String, JobError> { Err(not_provided("ca_fingerprint")) }
}

stub! {
    StubHistory for History;
    fn revision(&self, revision: u64) -> Result<Option<Arc<JobRecord>>, JobError> {
        Err(not_provided("revision"))
    }
    fn read_history(&self, reading: HistoryReadFn) -> StubFuture<Result<Value, JobError>> {
        Box::pin(async { Err(not_provided("read_history")) })
    }
    fn first_job_of(&self, user: &str) -> u64 { 0 }
    fn job(&self, id: &str) -> Result<Option<Seen>, JobError> { Err(not_provided("job")) }
    fn last_success(&self, job: &Seen) -> Result<Option<Seen>, JobError> {
        Err(not_provided("last_success"))
    }
    fn tree_at(&self, revision: u64) -> Result<Tree, JobError> { Err(not_provided("tree_at")) }
    fn verify_history(&self) -> StubFuture<Result<Value, JobError>> {
        Box::pin(async { Err(not_provided("verify_history")) })
    }
    fn record_of(&self, job: &str) -> Option<Arc<JobRecord>> { None }
    fn progress_of(&self, job: &str) -> Option<String> { None }
}

stub! {
    StubCluster for Cluster;
    fn master(&self) -> (u32, u64) { unexpected("master") }
    fn node_facts(&self, node: u32) -> Value { unexpected("node_facts") }
    fn node_state(&self, node: u32) -> NodeState { unexpected("node_state") }
    fn seen_since(&self, node: u32, since_us: u64) -> bool { true }
    fn node_booted(&self, node: u32) -> Option<String> { None }
    fn health(&self) -> Value { unexpected("health") }
    fn wait_published(&self, node: u32, revision: u64, timeout_s: u64) -> StubFuture<bool> {
        unexpected("wait_published")
    }
    fn daemon_instance(&self, node: u32, ending: String) -> StubFuture<Option<DaemonInstance>> {
        Box::pin(async { None })
    }
    fn test_feed(&self, name: String) -> StubFuture<Result<(), String>> {
        Box::pin(async { Err(not_provided("test_feed").to_string()) })
    }
    fn last_retry_error(&self, kind: &str, subject: &str) -> Option<String> { None }
    fn caught_up(&self, node: u32) -> bool { unexpected("caught_up") }
    fn transfer_leadership(&self, to: &[u32]) -> StubFuture<Result<(), JobError>> {
        Box::pin(async { Err(not_provided("transfer_leadership")) })
    }
    fn collect_debug(&self, request: DebugRequest) -> StubFuture<Result<DebugArchive, JobError>> {
        Box::pin(async { Err(not_provided("collect_debug")) })
    }
}

stub! {
    StubDevices for Devices;
    fn survey(&self, node: u32, survey: DeviceSurvey) -> StubFuture<SurveyResult> {
        Box::pin(async { Err(CheckFailureKind::Failed.with_reason("the test has no devices")) })
    }
    fn image_request(&self, node: u32, request: ImageRequest) -> StubFuture<Result<Value, String>> {
        Box::pin(async { Err(not_provided("image_request").to_string()) })
    }
}
