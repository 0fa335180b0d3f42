//! The problems and metrics of LDAP, OpenID Connect and second factors.
//!
//! Everybody can read a problem, so the servers' names and answers are only in the node's log.

use super::{AddProblem, Feature};
use crate::engine::Engine;
use crate::engine::gauges::Gauges;
use crate::engine::sign_on::Fault;
use tiebeam_core::State;
use tiebeam_history::timeline::Problem;
use tiebeam_jobs::shared::sign_on::{STOPPED_WORK, Source, stopped_work};

pub struct SignOn;

impl Feature for SignOn {
    fn problems(&self, _: &Engine, state: &State, add: AddProblem<'_>) {
        if !stopped_work(state).is_empty() {
            add(Problem::new("sign_on", STOPPED_WORK.to_owned()));
        }
        let mut factors = state.credentials.values().filter_map(|it| it.factor.as_ref());
        if factors.any(|factor| factor.is_guessed()) {
            let text = "somebody knows a user's password, and guesses codes of the second factor: \
                user_list shows `totp_guessed`. Give that user a new password, and \
                for LDAP run user_totp_remove too";
            add(Problem::new("second_factor", text.to_owned()));
        }
    }

    fn local_problems(&self, engine: &Engine, add: AddProblem<'_>) {
        for fault in engine.sign_on_faults() {
            let text = match fault {
                Fault::Directory => {
                    "the LDAP directory fails, so its users cannot log in, and leavers are not \
                     noticed: run user_ldap_test"
                }
                Fault::AllLeft => {
                    "the LDAP directory admits none of its users, so none was disabled: run \
                     user_ldap_test with a `username`, or delete those who have left. For a \
                     rebuilt directory, see `release` of user_ldap_set"
                }
                Fault::MissingGroup => &format!(
                    "the LDAP directory does not show the mapped group {:.500}, so it gives no \
                     rights: bring it back, or correct `groups` of user_ldap_set",
                    engine.sign_on_fault_names(fault).join(" or ")
                ),
                Fault::PendingLoss => &format!(
                    "the new LDAP settings will disable or demote {} of the users: \
                     user_ldap_test names them. If that is a mistake, correct the settings now",
                    engine.sign_on_fault_names(fault).len()
                ),
                Fault::Sync => "a user cannot be updated from the LDAP directory: see the log",
                Fault::Provider => "the OIDC provider has failed at the last login: see the log",
            };
            add(Problem::new(fault.source().name(), text.to_owned()).of_kind(format!("{fault:?}")));
        }
    }

    fn metrics(&self, engine: &Engine, state: &State, gauges: &mut Gauges) {
        let faults = engine.sign_on_faults();
        for source in
            [Source::Ldap, Source::Oidc].into_iter().filter(|it| it.revision(state).is_some())
        {
            let is_failing = faults.iter().any(|fault| fault.source() == source);
            let help = "Whether this node has a problem with the directory or provider";
            gauges.set("sign_on_failing", help, &[("source", source.name())], is_failing.into());
        }
    }
}
