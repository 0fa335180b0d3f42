// Words for the daemon's identifiers: keys, jobs and nodes.

import { read } from "../api.js";

const WORDS = new Map(
  Object.entries({
    act: "action",
    argv: "command",
    bmc: "BMC",
    ca: "CA",
    cert: "certificate",
    db: "database",
    df: "disk",
    echo: "ping",
    groupid: "group id",
    groupname: "group name",
    ldap: "LDAP",
    nid: "node",
    nids: "nodes",
    oidc: "OIDC",
    params: "parameters",
    plugin: "plug-in",
    s: "(seconds)",
    ssh: "SSH",
    st: "data",
    ttl: "lifetime",
    url: "URL",
    userid: "user id",
    username: "user name",
  }),
);
const TITLES = new Map(
  Object.entries({
    approval_grant: "Approve a plan",
    approval_reject: "Reject a plan",
    approval_request: "Ask for an approval",
    cluster_apply: "Apply a definition",
    command_run: "Run a command",
    config_delete: "Delete",
    config_change: "Change",
    config_merge: "Change",
    config_move: "Move",
    config_promote: "Promote",
    config_rollback: "Roll back",
    config_set: "Set",
    config_undo: "Undo",
    config_revert: "Revert",
    db_backup_start: "Back up",
    db_switchover: "Switch over",
    device_power: "Switch power",
    device_reboot: "Reboot",
    device_run: "Run a program",
    file_put: "Upload",
    firmware_full_update: "Update the machine",
    general_settings: "Change settings",
    template_apply: "Roll out",
    user_passwd: "Set password",
  }),
);
const VERB =
  /^(.+)_(add|change|configure|create|delete|flash|hold|import|issue|label|load|modify|pause|release|remove|restart|restore|resume|revoke|set|start|stop|suspend|test|update)$/;
const NODE_NAMES_MS = 60_000;

/** "Last action" for `last_act`. @param {string} key */
export function label(key) {
  const text = key.replace(/^\w+/, (name) =>
    name
      .split("_")
      .map((word) => WORDS.get(word) ?? word)
      .join(" "),
  );
  return text.charAt(0).toUpperCase() + text.slice(1);
}

/** "Create user" for `user_create`. @param {string} name */
export const jobTitle = (name) => TITLES.get(name) ?? label(name.replace(VERB, "$2_$1"));

/** @param {number} count @param {string} noun */
export const plural = (count, noun) =>
  `${count.toLocaleString("en")} ${noun}${count === 1 ? "" : "s"}`;

/** @type {Record<string, {name: string}>} */
let nodes = {};
let loadedAt = 0;

/** Only the first call waits for the answer. */
export async function loadNodeNames() {
  if (Date.now() < loadedAt + NODE_NAMES_MS) return;
  const isFirst = !loadedAt;
  loadedAt = Date.now();
  const loading = read("node_list").then(
    (all) => (nodes = all),
    () => {},
  );
  if (isFirst) await loading;
}

/** @param {string | number} id */
export const nodeName = (id) => nodes[id]?.name ?? `node ${id}`;

/** @param {string} name */
export const isNodeName = (name) => Object.values(nodes).some((node) => node.name === name);

/** @param {(string | number)[]} [ids] */
export const nodeNames = (ids = []) => ids.map(nodeName).join(", ");

/** A template's files and the schemas have paths as escaped keys. @param {string} text */
export const realPaths = (text) =>
  text
    .replace(
      /schemas\/(app(?:~1[^\s:;,]*|(?=[\s:;,]|$)))/g,
      (_, path) => `schema of ${unescapeKey(path)}`,
    )
    .replace(
      /(?:templates\/[\w-]+\/)?files\/(~1[^/]*?)(?:\/(\w+)|(?=[\s:;,]|$))/g,
      (_, file, key) =>
        key && key !== "text" ? `${key} of ${unescapeKey(file)}` : unescapeKey(file),
    );

/** The daemon's messages name nodes by id. Users' text must not pass here. @param {string} message */
export const readable = (message) =>
  realPaths(message).replace(/"[^"]*"|(?<![\w/-])nodes? (\d+(?:, \d+)*)\b/g, (whole, list = "") => {
    /** @type {string[]} */
    const ids = list.split(", ");
    return ids.every((id) => nodes[id]) ? nodeNames(ids) : whole;
  });

/** @param {string} key */
export const unescapeKey = (key) => key.replaceAll("~1", "/").replaceAll("~0", "~");

/** @param {number | null} bytes */
export function formatBytes(bytes) {
  if (bytes === null) return null;
  const power = Math.min(3, Math.floor(Math.log2(Math.max(bytes, 1)) / 10));
  return `${Number((bytes / 1024 ** power).toFixed(1))} ${["B", "KiB", "MiB", "GiB"][power]}`;
}
