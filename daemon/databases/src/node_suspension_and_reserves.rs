//! Moves nodes between a database's lists of active, reserve and suspended nodes.
//!
//! The functions only compute the new configuration. The agents and the master's controller then
//! move the instances.

use crate::config::{DatabaseConfig, INSTANCES_MAX};

impl DatabaseConfig {
    /// Suspends the nodes. Each active one is replaced by the first reserve for which `is_usable`
    /// holds, or else leaves a vacancy.
    pub fn suspend_nodes(&mut self, nodes: &[u32], is_usable: impl Fn(u32) -> bool) {
        let active_count = self.active.len();
        for node in nodes {
            if !self.suspended.contains(node) {
                self.suspended.push(*node);
            }
        }
        self.active.retain(|node| !nodes.contains(node));
        self.reserve.retain(|node| !nodes.contains(node));
        let lost = active_count - self.active.len();
        self.vacancies += lost;
        self.activate_reserves(lost, is_usable);
    }

    /// Resumes the suspended nodes among `nodes`. Each becomes active if an earlier suspension left
    /// an active place unfilled (a vacancy), and otherwise becomes a reserve.
    pub fn resume_nodes(&mut self, nodes: &[u32]) {
        for node in self.suspended.extract_if(.., |node| nodes.contains(node)) {
            if self.vacancies > 0 {
                self.vacancies -= 1;
                self.active.push(node);
            } else {
                self.reserve.push(node);
            }
        }
    }

    /// Makes up to `count` reserves active, for which `is_usable` holds. They fill vacancies first.
    pub fn activate_reserves(&mut self, count: usize, is_usable: impl Fn(u32) -> bool) {
        let room = INSTANCES_MAX.saturating_sub(self.active.len());
        let usable = self.reserve.iter().copied().filter(|node| is_usable(*node));
        let chosen = Vec::from_iter(usable.take(count.min(room)));
        self.reserve.retain(|node| !chosen.contains(node));
        self.vacancies = self.vacancies.saturating_sub(chosen.len());
        self.active.extend(chosen);
    }

    /// Removes these nodes from the reserve and suspended lists. The number of vacancies is capped
    /// at the number of nodes that remain suspended.
    pub fn remove_reserve_and_suspended(&mut self, nodes: &[u32]) {
        self.reserve.retain(|node| !nodes.contains(node));
        self.suspended.retain(|node| !nodes.contains(node));
        self.vacancies = self.vacancies.min(self.suspended.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lists(config: &DatabaseConfig) -> String {
        let DatabaseConfig { active, reserve, suspended, vacancies, .. } = config;
        format!("{active:?} {reserve:?} {suspended:?} {vacancies}")
    }

    #[test]
    fn nodes_move_between_the_lists() {
        let mut config =
            DatabaseConfig { active: vec![1, 2, 3], reserve: vec![4, 5], ..Default::default() };
        let is_usable = |node| node != 4;
        config.suspend_nodes(&[2, 3], is_usable);
        assert_eq!(lists(&config), "[1, 5] [4] [2, 3] 1");
        config.suspend_nodes(&[2, 4], is_usable);
        assert_eq!(lists(&config), "[1, 5] [] [2, 3, 4] 1");
        config.resume_nodes(&[1, 2, 3]);
        assert_eq!(lists(&config), "[1, 5, 2] [3] [4] 0");
        config.activate_reserves(2, is_usable);
        assert_eq!(lists(&config), "[1, 5, 2, 3] [] [4] 0");
        config.suspend_nodes(&[5], is_usable);
        config.remove_reserve_and_suspended(&[1, 4, 5]);
        assert_eq!(lists(&config), "[1, 2, 3] [] [] 0");
    }
}
