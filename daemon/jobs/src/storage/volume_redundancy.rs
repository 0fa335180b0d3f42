//! The jobs that change a data volume's redundancy. With a redundancy of 2 or more, the commits of
//! the volume's databases wait for a standby.

use super::data_volume_jobs::{FIELDS, SINGLE_VOLUME, VID, VNAME};
use crate::framework::params::params;
use crate::shared::data_volume_access;
use crate::{Job, JobError, Run};
use serde_json::{Value, json};
use tiebeam_core::config::path::path;
use tiebeam_core::database_failover::SECTION;
use tiebeam_core::feature_level;
use tiebeam_core::job::declaration::Declaration;
use tiebeam_core::job::path_lock::PathLock;
use tiebeam_databases::config::{self, INSTANCES_MAX, VOLUMES_SECTION};

params! { struct Args<'a> {
    vname: Option<&'a str> = VNAME;
    vid: Option<i64> = VID;
    /// the size of the change
    delta: i64 = mandatory(Int).with_range(1, INSTANCES_MAX as i64 - 1), default 1;
}}

const CHANGE: Declaration = Declaration {
    params: Args::PARAMS,
    groups: &["root", "exaadm", "exastoradm"],
    examples: &[r#"{"vname": "pg", "delta": 1}"#],
    kind: Declaration::MODIFY.kind,
    locks: |_, _| vec![PathLock::write(VOLUMES_SECTION), PathLock::read(SECTION)],
    since_level: feature_level::DATABASE_CHANGES,
    ..SINGLE_VOLUME
};

pub(crate) static INCREASE: Job = Job {
    declaration: Declaration {
        name: "st_volume_increase_redundancy",
        summary: "Raise the redundancy of a data volume",
        description: "From 2 on, the commits of the volume's databases wait for a standby. A \
            database is protected once `db_info` says `failover_ready`.",
        ..CHANGE
    },
    run: |run| Box::pin(change_redundancy(run, 1)),
};

pub(crate) static DECREASE: Job = Job {
    declaration: Declaration {
        name: "st_volume_decrease_redundancy",
        summary: "Lower the redundancy of a data volume",
        description: "With 1, commits wait for no standby, and there is no automatic failover. The \
            job is declined if a `strict` database needs the redundancy.",
        ..CHANGE
    },
    run: |run| Box::pin(change_redundancy(run, -1)),
};

async fn change_redundancy(run: Run, sign: i64) -> Result<Value, JobError> {
    let args = Args::read(run.params());
    run.depend_on(&path(&[SECTION]));
    run.depend_on(&path(&[VOLUMES_SECTION]));
    let state = run.state();
    let (name, volume) = data_volume_access::find_volume(&state, run.params(), FIELDS)?;
    let wanted = i64::from(volume.redundancy) + sign * args.delta;
    let mut databases = config::databases(&state);
    databases.retain(|_, database| database.config.volume == name);
    // Limit the redundancy to the number of nodes that can hold a copy. A database on this volume
    // may run on more nodes than the volume's config lists, so take the largest node count of the
    // volume and its databases.
    let counts = databases.values().map(|database| database.config.active.len());
    let limit = counts.fold(volume.nodes.len(), usize::max).min(INSTANCES_MAX);
    let is_possible = |wanted: &u32| *wanted >= 1 && (sign < 0 || *wanted as usize <= limit);
    let Some(redundancy) = u32::try_from(wanted).ok().filter(is_possible) else {
        return Err(JobError::Declined(format!(
            "the redundancy of {name} is {}, and must stay from 1 to {limit}: change `delta`",
            volume.redundancy
        )));
    };
    for (name, database) in &databases {
        if database.is_held_after_recovery() {
            return Err(JobError::Declined(format!("{name} is held: run db_failover first")));
        }
        let checked = database.config.validate_strict_replication(redundancy);
        checked.map_err(|why| JobError::Declined(format!("{name}: {why}")))?;
        if redundancy == 1 {
            run.warn(format!("{name} has no automatic failover any more"));
        }
    }
    run.set_config(&path(&[VOLUMES_SECTION, &name, "redundancy"]), json!(redundancy))?;
    Ok(Value::Null)
}
