//! Computes how many voters may fail before the cluster stops taking changes.
//!
//! To count the voters that the master reaches is not enough. After the master's loss, the others
//! must reach each other, and one of them must be allowed to lead.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Voter {
    pub node: u32,
    /// Whether the voter is online, and can write its log.
    pub is_working: bool,
    pub can_lead: bool,
}

/// The largest number of voters that may fail, whichever they are. A majority must remain whose
/// voters work and reach each other, and of which one can lead. `reaches(from, to)` says whether
/// messages arrive in that direction.
///
/// Raft can do with fewer links, but only if the best connected voter also has the newest log.
pub fn survivable_losses(voters: &[Voter], reaches: impl Fn(u32, u32) -> bool) -> usize {
    // A set of voters is a bit mask. There are 128 sets at most, because of the limit of 7 voters.
    let sets = || 0..1_usize << voters.len();
    let size = |set: usize| set.count_ones() as usize;
    let can_decide = |set: &usize| {
        let members =
            || (0..).zip(voters).filter(|(at, _)| set >> at & 1_usize == 1).map(|it| it.1);
        let reaches_all =
            |from: &Voter| members().all(|to| to.node == from.node || reaches(from.node, to.node));
        size(*set) > voters.len() / 2
            && members().all(|voter| voter.is_working && reaches_all(voter))
            && members().any(|voter| voter.can_lead)
    };
    let quorums = Vec::from_iter(sets().filter(can_decide));
    let fatal = sets().filter(|lost| quorums.iter().all(|quorum| quorum & lost != 0));
    fatal.map(size).min().unwrap_or(0).saturating_sub(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is a voter: `w` works, `f` works and only follows, and `-` has failed.
    fn losses(letters: &str, cuts: &[(u32, u32)]) -> usize {
        let voter =
            |(node, letter)| Voter { node, is_working: letter != '-', can_lead: letter != 'f' };
        let voters = Vec::from_iter((1..).zip(letters.chars()).map(voter));
        survivable_losses(&voters, |from, to| !cuts.contains(&(from, to)))
    }

    #[test]
    fn with_all_links_the_voters_above_a_majority_may_fail() {
        for (voters, expected) in [
            ("", 0),
            ("w", 0),
            ("ww", 0),
            ("www", 1),
            ("ww-", 0),
            ("w--", 0),
            ("wwww", 1),
            ("wwwww", 2),
            ("wwww-", 1),
            ("wwwwwww", 3),
        ] {
            assert_eq!(losses(voters, &[]), expected, "{voters}");
        }
    }

    #[test]
    fn one_voter_that_can_lead_must_remain() {
        assert_eq!((losses("wwf", &[]), losses("wff", &[])), (1, 0));
        assert_eq!((losses("wwwff", &[]), losses("wwfff", &[])), (2, 1));
    }

    #[test]
    fn a_link_that_fails_in_one_direction_counts_as_broken() {
        assert_eq!(losses("www", &[(2, 3)]), 0);
        assert_eq!(losses("wwwww", &[(2, 3)]), 1);
        assert_eq!(losses("wwwww", &[(2, 3), (4, 5), (3, 4), (5, 2)]), 0);
    }
}
