"""The paths in the outputs of jobs that `outputs.py` treats differently, by job or by subject."""


def _each(jobs, paths):
    return dict.fromkeys(jobs.split(), paths)


# Maps whose keys are names that users or devices choose. Nodes' ids need no entry.
MAPS = {
    **_each("config_blame group_list node_label template_wait user_list", "."),
    **_each("device_power device_reboot device_run firmware_full_update", "."),
    "bucketfs_info": "buckets",
    "cluster_export": """advice advice/*/when credentials devices feeds groups profiles programs
        schedules schedules/*/params schemas templates templates/*/files users values""",
    "config_get": "app groups nodes/*/labels users",
    "db_info": "config/backups config/parameters",
    "device_list": "rows/*/labels",
    "device_return": "versions",
    "device_status": "counts",
    "node_info": "labels",
    "node_list": "*/labels",
    "node_modify": "labels",
    "plugin_info": "jobs",
    "schedule_list": "*/params",
    "settings_list": ". *",
}

# Values that may be anything, so only their key is held.
USER_VALUES = {
    **_each("config_delete config_diff config_merge config_revert config_set", "*/old */value"),
    **_each("config_change config_rollback config_schema_set config_undo", "*/old */value"),
    **_each("config_move config_promote general_settings", "*/old */value"),
    **_each("template_set user_modify", "*/old */value"),
    **_each("cluster_apply cluster_diff", "changes/*/old changes/*/value"),
    "cluster_export": "advice/*/when/* schedules/*/params/* schemas/* values/*",
    "config_get": "app/*",
    "plugin_info": "jobs/*/examples/*",
    "schedule_list": "*/params/*",
    "settings_list": "*/*/default */*/value",
}

# Left out, because they come only in some runs.
UNSTEADY = {
    # A busy machine can cause a passing problem, or a second attempt.
    "cluster_info": "node_problems/*",
    "cluster_info healthy": "health/problems/*",
    "db_configure": "pending_restart/*",
    "db_info": "nodes/failed/* pending_restart/*",
    **dict.fromkeys(["db_info backups", "db_info reserve"], "problems/*"),
    "device_power": "*/attempts",
    "firmware_flash": "attempts/*",
    # A corrupt block may take more or fewer records with it.
    "history_verify": "gaps/* missing/*",
    # A machine can be back before a probe has seen it down.
    "device_reboot": "*/attempts */down_after_s",
    # These depend on the test machine's network, and on its right to send an echo request.
    "device_status": "rows/*/bad rows/*/why",
    "node_info": "machine/addresses/* problems/*",
}

# A recording refuses an empty list or map, except these.
MAY_BE_EMPTY = {
    # Another form of the same output has the items.
    "cluster_apply permits": "issued/*/devices revoked/*/devices",
    "cluster_info problems": "unconfirmed",
    "config_wait": "pending published",
    "db_info": """config/backups config/parameters config/reserve config/suspended nodes/reserve
        suspended""",
    "firmware_image_load again": "added",
    "firmware_snapshot_create": "rows",
    "history_verify": "problems",
    "node_wait_offline": "offline pending",
    "node_wait_ready": "pending ready",
    "permit_issue paths": "devices",
    # The cluster's CA has no names.
    "cert_info": "authority/names",
    # Only a fault or a scheduler fills these, and their items have no fixed keys.
    **_each("cert_rotate cluster_key_rotate", "pending"),
    "device_return": "undone",
    "firmware_image_load": "known refused",
    "firmware_update": "held",
    "node_info": "certificates/authority/names drifted_files templates_missing_at_start",
    "template_list": "*/drift",
}
