//! The last errors of background work that the master retries: returning reserved (held) devices to
//! service, delivering notifications, reverting unconfirmed changes and starting schedules.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tiebeam_jobs::framework::environment::TaskKind;

type RetryErrorsByTask = BTreeMap<(TaskKind, String), String>;

/// The last error of each retried task, keyed by the kind of task and its subject, such as a
/// device.
#[derive(Clone, Default)]
pub struct LastErrorByTask(Arc<Mutex<RetryErrorsByTask>>);

/// A handle through which a retrying task records its last error. Dropping the handle removes the
/// error.
pub struct TaskLastErrorHandle(LastErrorByTask, (TaskKind, String));

impl LastErrorByTask {
    /// Creates the handle through which a retrying task records its last error, under the key
    /// `kind` and `subject`. No error is recorded yet.
    pub fn register_task(&self, kind: TaskKind, subject: String) -> TaskLastErrorHandle {
        TaskLastErrorHandle(self.clone(), (kind, subject))
    }

    /// The last errors of all retried tasks of one kind, by subject.
    pub fn errors_of_kind(&self, kind: TaskKind) -> BTreeMap<String, String> {
        let all = self.0.lock();
        all.iter()
            .filter(|(key, _)| key.0 == kind)
            .map(|(key, why)| (key.1.clone(), why.clone()))
            .collect()
    }
}

impl TaskLastErrorHandle {
    /// Notes the newest failure.
    pub fn set_error(&self, why: String) {
        self.0.0.lock().insert(self.1.clone(), why);
    }
}

impl Drop for TaskLastErrorHandle {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}
