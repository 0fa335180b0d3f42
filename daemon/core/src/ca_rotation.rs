//! The cluster's CA certificates, and the steps by which one replaces the other.
//!
//! They are outside the configuration, so that no undo brings a CA back. No key is in State.

use serde::{Deserialize, Serialize};
use tiebeam_proto::time::Time;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ca {
    pub pem: String,
    pub subject: String,
    pub fingerprint: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    #[default]
    Single,
    Prepared,
    Switched,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    Prepare,
    Switch,
    Finish,
    Back,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    pub stage: Stage,
    /// The number of steps so far.
    pub steps: u64,
    /// Before the first rotation, only the file `ca.crt` has the certificate.
    pub current: Option<Ca>,
    /// In the stage `single`, this is a candidate whose key the voters fetch. Nobody trusts it.
    pub next: Option<Ca>,
    /// When the open rotation was prepared.
    pub since: Option<Time>,
    /// The subjects of deleted CAs. Their client certificates are refused on open connections too.
    pub retired: Vec<String>,
}

/// From feature level 22 on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Proposal {
    Candidate {
        current: Ca,
        next: Ca,
    },
    /// It counts only if the proposer has seen this number of steps, and this new CA.
    Step {
        step: Step,
        after: u64,
        fingerprint: String,
    },
}

impl Rotation {
    pub(crate) fn has_never_begun(&self) -> bool {
        self.current.is_none()
    }

    /// The new CA of an open rotation.
    pub fn trusted_next(&self) -> Option<&Ca> {
        if self.stage == Stage::Single { None } else { self.next.as_ref() }
    }

    pub fn signer(&self) -> Option<&Ca> {
        if self.stage == Stage::Switched { self.next.as_ref() } else { self.current.as_ref() }
    }

    /// What clients must trust, with the old CA first.
    pub fn bundle(&self) -> Option<String> {
        let next = self.trusted_next().map_or("", |ca| &ca.pem);
        self.current.as_ref().map(|ca| format!("{}{next}", ca.pem))
    }

    /// The CA that a step deletes.
    pub fn deleted_by(&self, step: Step) -> Option<&Ca> {
        match (self.stage, step) {
            (Stage::Switched, Step::Finish) => self.current.as_ref(),
            (Stage::Prepared, Step::Back) => self.next.as_ref(),
            _ => None,
        }
    }

    /// `None` for a step out of order.
    pub fn after(&self, step: Step, now: Time) -> Option<Rotation> {
        let stage = match (self.stage, step) {
            (Stage::Single, Step::Prepare) | (Stage::Switched, Step::Back) => Stage::Prepared,
            (Stage::Prepared, Step::Switch) => Stage::Switched,
            (Stage::Prepared, Step::Back) | (Stage::Switched, Step::Finish) => Stage::Single,
            _ => return None,
        };
        let since = self.since.or(Some(now));
        let mut after = Rotation { stage, steps: self.steps + 1, since, ..self.clone() };
        if let Some(deleted) = self.deleted_by(step) {
            after.retired.push(deleted.subject.clone());
            (after.current, after.next, after.since) = (self.signer().cloned(), None, None);
        }
        Some(after)
    }

    /// An outdated proposal changes nothing.
    pub(crate) fn apply(&mut self, proposal: &Proposal, now: Time) {
        match proposal {
            Proposal::Candidate { current, next } if self.stage == Stage::Single => {
                self.current.get_or_insert_with(|| current.clone());
                self.next = Some(next.clone());
            }
            Proposal::Candidate { .. } => {}
            Proposal::Step { step, after, fingerprint } => {
                if *after == self.steps
                    && self.next.as_ref().is_some_and(|ca| ca.fingerprint == *fingerprint)
                    && let Some(moved) = self.after(*step, now)
                {
                    *self = moved;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Step::{Back, Finish, Prepare, Switch};
    use super::*;

    fn candidate(name: &str) -> Proposal {
        let ca =
            |name: &str| Ca { pem: name.into(), subject: name.into(), fingerprint: name.into() };
        Proposal::Candidate { current: ca("a"), next: ca(name) }
    }

    fn after(steps: &[Step]) -> Rotation {
        let mut rotation = Rotation::default();
        rotation.apply(&candidate("b"), Time(0));
        for step in steps.iter().copied() {
            rotation.apply(
                &Proposal::Step { step, after: rotation.steps, fingerprint: "b".into() },
                Time(0),
            );
        }
        rotation
    }

    #[test]
    fn steps_give_the_signer_and_the_trusted_and_retired_cas() {
        let table: [(&[Step], _); 8] = [
            (&[], ["a", "a", ""]),
            (&[Switch, Finish, Back], ["a", "a", ""]),
            (&[Prepare, Finish], ["a", "ab", ""]),
            (&[Prepare, Switch], ["b", "ab", ""]),
            (&[Prepare, Switch, Back], ["a", "ab", ""]),
            (&[Prepare, Back], ["a", "a", "b"]),
            (&[Prepare, Switch, Finish], ["b", "b", "a"]),
            (&[Prepare, Switch, Finish, Back, Prepare], ["b", "b", "a"]),
        ];
        for (steps, expected) in table {
            let it = after(steps);
            let found =
                [it.signer().unwrap().pem.clone(), it.bundle().unwrap(), it.retired.concat()];
            assert_eq!(found, expected, "{steps:?}");
        }
    }

    #[test]
    fn an_outdated_proposal_changes_nothing() {
        let back =
            |after, name: &str| Proposal::Step { step: Back, after, fingerprint: name.into() };
        for proposal in [back(2, "b"), back(3, "c"), candidate("c")] {
            let mut rotation = after(&[Prepare, Switch, Back]);
            rotation.apply(&proposal, Time(0));
            assert_eq!(rotation, after(&[Prepare, Switch, Back]), "{proposal:?}");
        }
    }
}
