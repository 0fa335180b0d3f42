//! The top-level sections of the configuration, one row each.
//!
//! Validation, `config_set`, `config_rollback` and `config_undo` all read this table, so a new
//! section is one new row.

use crate::feature_level;

/// A top-level key of the configuration tree.
#[derive(Debug)]
pub struct Section {
    /// The key.
    pub name: &'static str,
    /// The feature level from which apply accepts the section.
    pub since_level: u32,
    /// The jobs that change the section, as text for an error hint of the form "use group_create or
    /// group_delete".
    pub changed_by: Option<&'static str>,
    /// The rule for `config_rollback` and `config_undo`.
    pub rollback: RollbackRule,
}

/// The rule for rolling a section back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RollbackRule {
    /// Rollback is allowed if the caller may run all of these jobs.
    With(&'static [&'static str]),
    /// Never rolled back, because the section mirrors raft's membership.
    Membership,
    /// Never rolled back, because the device jobs enforce rules that span several device sections.
    Devices,
    /// Never rolled back, because the section describes files, systems outside the cluster, or
    /// jobs that start by themselves.
    External,
}

/// The section that lists what each named definition has applied.
pub const DEFINITIONS: &str = "definitions";

const DEVICE_JOBS: &str = "the jobs of the group devices";
const FIRMWARE_JOBS: &str = "the jobs of the group firmware";

const fn define_section(
    name: &'static str,
    since_level: u32,
    jobs: &'static str,
    rollback: RollbackRule,
) -> Section {
    Section { name, since_level, changed_by: Some(jobs), rollback }
}

/// All configuration sections. A rollback restores them in this order, so a schema is restored
/// before the values that it covers.
pub static SECTIONS: &[Section] = &[
    define_section("settings", 0, "general_settings", RollbackRule::With(&["general_settings"])),
    define_section(
        "ssl",
        0,
        "cert_update or general_settings",
        RollbackRule::With(&["general_settings", "cert_update"]),
    ),
    define_section(
        "groups",
        0,
        "group_create or group_delete",
        RollbackRule::With(&["group_create", "group_delete"]),
    ),
    define_section(
        "users",
        0,
        "user_create, user_modify, user_passwd or user_delete",
        RollbackRule::With(&["user_create", "user_modify", "user_delete"]),
    ),
    define_section("schemas", 0, "config_schema_set", RollbackRule::With(&["config_schema_set"])),
    define_section("app", 0, "config_set", RollbackRule::With(&["config_set", "config_delete"])),
    Section {
        name: "cluster",
        since_level: 0,
        changed_by: None,
        rollback: RollbackRule::Membership,
    },
    define_section("nodes", 0, "the jobs of the group cluster", RollbackRule::Membership),
    define_section("advice", feature_level::ACTS, DEVICE_JOBS, RollbackRule::Devices),
    define_section("credentials", feature_level::DEVICES, DEVICE_JOBS, RollbackRule::Devices),
    define_section("devices", feature_level::DEVICES, DEVICE_JOBS, RollbackRule::Devices),
    define_section("profiles", feature_level::DEVICES, DEVICE_JOBS, RollbackRule::Devices),
    define_section("programs", feature_level::DEVICES, DEVICE_JOBS, RollbackRule::Devices),
    define_section("feeds", feature_level::FEEDS, "feed_set", RollbackRule::External),
    define_section("firmware", feature_level::FIRMWARE, FIRMWARE_JOBS, RollbackRule::External),
    define_section(
        "remote_volumes",
        feature_level::FIRMWARE,
        "remote_volume_add",
        RollbackRule::External,
    ),
    define_section("vcenters", feature_level::FIRMWARE, FIRMWARE_JOBS, RollbackRule::External),
    define_section(
        "volumes",
        feature_level::DATABASES,
        "st_volume_create or st_volume_delete",
        RollbackRule::External,
    ),
    define_section(
        "databases",
        feature_level::DATABASES,
        "the jobs of the group database",
        RollbackRule::External,
    ),
    define_section(
        crate::schedules::SECTION,
        feature_level::CHANGE_CONTROL,
        "the jobs of the group schedules",
        RollbackRule::External,
    ),
    define_section(
        crate::bucket_files::SECTION,
        feature_level::FILES,
        "bucket_add, bucket_modify or bucket_delete",
        RollbackRule::External,
    ),
    define_section(
        crate::plugins::SECTION,
        feature_level::PLUGINS,
        "plugin_add or plugin_remove",
        RollbackRule::External,
    ),
    define_section(
        crate::templates::SECTION,
        feature_level::TEMPLATES,
        "template_set or template_remove",
        RollbackRule::External,
    ),
    define_section(
        "sign_on",
        feature_level::SITE_SAFETY,
        "user_ldap_set, user_oidc_set or user_issuer_set",
        RollbackRule::External,
    ),
    define_section(DEFINITIONS, feature_level::LIFECYCLE, "cluster_apply", RollbackRule::External),
    define_section(
        crate::freezes::SECTION,
        feature_level::FREEZES,
        "cluster_freeze_add or cluster_freeze_remove",
        RollbackRule::External,
    ),
];

/// The section with this name, at any feature level.
pub fn find_section(name: &str) -> Option<&'static Section> {
    SECTIONS.iter().find(|section| section.name == name)
}

/// The sections that can be rolled back, each with the jobs that the caller must be authorized to
/// run.
pub fn sections_allowing_rollback() -> impl Iterator<Item = (&'static str, &'static [&'static str])>
{
    SECTIONS.iter().filter_map(|section| match section.rollback {
        RollbackRule::With(jobs) => Some((section.name, jobs)),
        _ => None,
    })
}

/// The names of the sections that describe devices.
pub fn device_sections() -> impl Iterator<Item = &'static str> {
    let sections = SECTIONS.iter().filter(|section| section.rollback == RollbackRule::Devices);
    sections.map(|section| section.name)
}
