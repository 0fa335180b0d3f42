//! The limits that a client can hit, with the reasons for their values.

use std::time::Duration;

/// Maximum bytes of a WebSocket's message, of an alert, and of the parameters of most jobs. It
/// easily fits a configuration value of 512 KiB or a certificate chain.
pub const BODY_BYTES_MAX: usize = 1 << 20;
/// Maximum bytes of an RPC's body.
pub const CALL_BYTES_MAX: usize = 8 << 20;
/// The bytes of an RPC's body that are read before its login is checked. Parsed, they take at most
/// 20 MiB of memory.
pub const CALL_BYTES_UNVERIFIED: usize = 256 << 10;
/// Maximum nesting depth of JSON containers or XML values. Clients written for ConfD, whose API
/// Tiebeam implements, send at most 5 levels.
pub const NESTING_MAX: usize = 64;
/// Maximum number of values in one JSON body, where an object counts as 4 values. A parsed value
/// takes 32 bytes of memory and an object 600. Without this limit, a body of 1 MiB of tiny objects
/// would take 80 MiB of memory, and with it at most 20 MiB.
pub const VALUES_MAX: usize = 128 << 10;
/// [`VALUES_MAX`] for an RPC's body.
pub const CALL_VALUES_MAX: usize = 512 << 10;
/// The largest output that the record of a read by `job_exec` keeps.
pub const READ_OUTPUT_KEPT_MAX: usize = 16 << 10;
/// The record of a refused change keeps values or a definition up to this size.
pub const REFUSED_PARAMETER_BYTES_MAX: usize = 64 << 10;
/// Maximum number of calls in a JSON-RPC batch or a `system.multicall`.
pub const BATCH_MAX: usize = 100;
/// Largest body that is read before login (`user_login`, `user_init`).
pub const BODY_BYTES_BEFORE_LOGIN: usize = 4096;
/// Largest body of `oidc_finish`. Some providers' codes have several KiB.
pub const OIDC_BODY_BYTES_MAX: usize = 8192;
/// Timeout for receiving a request's HTTP headers.
pub const HEAD_READ: Duration = Duration::from_secs(10);
/// Timeout for receiving a request's body.
pub const BODY_READ: Duration = Duration::from_secs(30);
/// Timeout for a connection without an open request.
pub const IDLE: Duration = Duration::from_secs(120);
/// Time for a TLS handshake.
pub const HANDSHAKE: Duration = Duration::from_secs(10);
/// Client connections at once.
pub const CONNECTIONS_MAX: usize = 10_000;
/// TLS handshakes in progress at once, all sources.
pub const HANDSHAKES_MAX: usize = 256;
/// TLS handshakes in progress at once from one source address.
pub const HANDSHAKES_PER_SOURCE_MAX: usize = 16;
/// Bytes of request bodies in memory at once.
pub const BODIES_BYTES_MAX: usize = 64 << 20;
/// Maximum number of concurrent calls per user that wait for a job to finish.
pub const WAITING_PER_USER_MAX: usize = 1_000;
/// Maximum number of concurrent calls per node that wait for a job to finish.
pub const WAITING_PER_NODE_MAX: usize = 5_000;
/// The paths of one call of `values`.
pub const VALUES_PATHS_MAX: usize = 256;
/// The paths of one `config_change`.
pub const CHANGE_PATHS_MAX: usize = 128;
/// Calls of `events` and `values` that watch paths on one node. They count for no other limit.
pub const WATCHERS_MAX: usize = 5_000;
/// Further watchers, for the users who have few.
pub const WATCHERS_RESERVE: usize = 1_000;
/// The maximum and the default timeout of `job_wait`, in seconds.
pub const WAIT_SECONDS: (u64, u64) = (300, 30);
/// Maximum length of a `request_id` in characters.
pub const REQUEST_ID_CHARS_MAX: usize = 64;
/// Maximum size of a job's `reason` in bytes. The field is meant for a sentence and a ticket
/// number.
pub const REASON_BYTES_MAX: usize = 4096;
/// Maximum bytes of an HTTP request header's value that are stored in a job's record.
pub const HEADER_BYTES_MAX: usize = 256;
/// Maximum number of request ids (idempotency keys) that the cluster retains.
pub const REQUEST_IDS_MAX: usize = 250_000;
/// The retention period of a request id (idempotency key), in microseconds of cluster time.
pub const REQUEST_ID_AGE_US: u64 = 24 * 3600 * 1_000_000;
/// Maximum number of live jobs.
pub const LIVE_JOBS_MAX: usize = 200_000;
/// Maximum number of times that a job's plan is recomputed after its inputs changed, before the job
/// ends as `conflict`.
pub const REPLANS_MAX: u32 = 5;
/// Maximum number of events that each node retains.
pub const EVENTS_MAX: usize = 100_000;
/// Maximum bytes of one configuration value outside `app`, maximum bytes of the tree, and maximum
/// depth of the tree.
pub const CONFIG_LIMITS: (usize, usize, usize) = (64 << 10, 64 << 20, 32);
/// A configuration up to this size may have any number of values. Below feature level 25 it is the
/// limit.
pub const SMALL_CONFIG_BYTES: usize = 4 << 20;
/// The values of a larger configuration. Each takes about 1 KB of memory.
pub const CONFIG_VALUES_MAX: usize = 300_000;
/// The bytes of values that one read returns, and that one change adds or takes away. A full small
/// configuration fits, with its reserve.
pub const VALUES_BYTES_MAX: usize = 8 << 20;
/// The bytes of one diff, with its paths. The writes of its undo then fit into an entry of the log.
pub const DIFF_BYTES_MAX: usize = 24 << 20;
/// The bytes of the old secrets that are kept for undos.
pub const KEPT_SECRETS_BYTES_MAX: usize = 16 << 20;
/// Maximum bytes of one value below `app`, from feature level 23 on.
pub const APP_VALUE_BYTES_MAX: usize = 512 << 10;
/// The part of [`CONFIG_RESERVE_BYTES`] that an undo, a new value of a secret, and the sections
/// other than `app`, `devices` and `firmware` may use, from feature level 23 on.
pub const CONFIG_UNDO_RESERVE_BYTES: usize = 1 << 20;
/// Maximum length in bytes of the reason that is given for a device hold (reservation). The limit
/// is small because the reason is stored once for each held device.
pub const HOLD_WHY_BYTES_MAX: usize = 200;
/// Bytes by which the configuration may exceed its size limit for essential changes, such as
/// reserving (holding) a device, adding a cluster member or disabling a login. These changes then
/// still work when the configuration is full. The amount suffices for a hold on every device.
pub const CONFIG_RESERVE_BYTES: usize = 4 << 20;
/// Maximum length in bytes of the path of any value in a new config change. The limit bounds the
/// size of a diff, which repeats the full path for each value.
pub const VALUE_PATH_BYTES_MAX: usize = 4096;
/// Requests and responses up to this estimated memory size count as small. The per-user and
/// per-node limits on memory use apply only to larger ones.
pub const SMALL_CALL_BYTES: usize = 16 << 10;
/// Maximum estimated memory size of the large requests and responses in flight on a node, per user
/// and for all users.
pub const OPEN_CALLS_BYTES_MAX: (usize, usize) = (64 << 20, 256 << 20);
/// Maximum estimated memory size of the parameters of jobs that wait for their start time or their
/// locks, per user and for all users.
pub const WAITING_JOBS_BYTES_MAX: (usize, usize) = (32 << 20, 128 << 20);
/// Maximum estimated bytes of large job parameters that an ordinary user's read-only jobs may add
/// to the history per hour. A user who sustains this rate for a week fills half of the history's
/// default size limit.
pub const READ_PARAMETERS_BYTES_PER_HOUR: usize = 64 << 20;
/// Maximum total bytes of the device selectors in all valid permits (rights to run device actions).
pub const PERMITS_BYTES_MAX: usize = 8 << 20;
/// Maximum number of history records that one `what_happened` query reads.
pub const RECORDS_READ_MAX: usize = 200_000;
/// Maximum number of config changes that one query about a config path scans.
pub const CHANGES_SCANNED_MAX: usize = 2_000_000;

/// The maximum age, in seconds, of a cached device status that `device_status` may return instead
/// of querying the device again.
pub const PROBE_MAX_AGE_S_MAX: i64 = 3600;
/// The longest timeout of `device_status` in seconds. Clients wait only a minute for a response.
pub const PROBE_TIMEOUT_S_MAX: i64 = 55;
/// The bytes of one value of a lock key. Terraform splits a larger state into pieces of this size.
pub const LOCK_VALUE_BYTES_MAX: usize = 512 << 10;
/// The bytes of the lock keys of one user, and of all users.
pub const LOCK_BYTES_MAX: (usize, usize) = (4 << 20, 16 << 20);
/// A value below this size may exceed [`LOCK_BYTES_MAX`] by a quarter.
pub const SMALL_LOCK_VALUE_BYTES: usize = 4 << 10;
/// The sessions of one user, and of all users. Each holder of `tiebeam lock` has one.
pub const SESSIONS_MAX: (usize, usize) = (1_000, 10_000);
/// The least and the greatest TTL of a lock of Tiebeam's own clients, in seconds.
pub const LOCK_TTL_S: (u64, u64) = (10, 120);
/// The operations of one transaction.
pub const TXN_OPERATIONS_MAX: usize = 128;
