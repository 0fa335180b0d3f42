// The overview page: problems, nodes, running jobs and recent changes.

import { call, readIfAllowed } from "../api.js";
import { html } from "../lib/lit-html.js";
import { jobTable, withProgress } from "../view/job-list.js";
import { LOG_COLUMNS } from "../view/value.js";
import { card, notice, table, badge } from "../view/widgets.js";

/** @param {any} cluster */
function problems(cluster) {
  if (!cluster) return notice("", "You may not see the cluster's health. Your own jobs are below.");
  const nodeProblems = Object.entries(cluster.node_problems ?? {}).flatMap(([node, messages]) =>
    messages.map((/** @type {string} */ text) => `node ${node}: ${text}`),
  );
  const messages = [...cluster.health.problems, ...nodeProblems];
  return messages.length
    ? html`<h2>Problems</h2>
        ${messages.map((text) => notice("bad", text))}`
    : notice("good", "The cluster has no problems.");
}

/** @param {any} cluster @param {any} nodes @param {any} states */
const nodeTable = (cluster, nodes, states) =>
  table(
    [
      { head: "Name", cell: (node) => node.name },
      { head: "State", cell: (node) => badge(states[node.id] ?? "unknown") },
      {
        head: "Role",
        cell: (node) =>
          badge(node.id === cluster.master ? "master" : (cluster.members[node.id] ?? "")),
      },
      { head: "Address", cell: (node) => node.address, wide: true },
      { head: "Version", cell: (node) => cluster.versions[node.id], wide: true },
    ],
    Object.values(nodes),
  );

/** @returns {import("../address.js").Page} */
export function overview() {
  /** @type {unknown} */
  let content;
  return {
    title: "Overview",
    view: () =>
      html`<h1>Overview</h1>
        ${content}`,
    async load() {
      const [cluster, nodes, states, log, { records }] = await Promise.all([
        readIfAllowed("cluster_info"),
        readIfAllowed("node_list"),
        readIfAllowed("node_state"),
        readIfAllowed("config_log", { limit: 8, values: true }),
        call("job_history", [{ kind: ["modify", "act"], limit: 1 }]),
      ]);
      const live = await withProgress(records.filter((/** @type {any} */ job) => !job.outcome));
      content = [
        problems(cluster),
        cluster && nodes && states && card("Nodes", nodeTable(cluster, nodes, states)),
        card("Running", jobTable(live, "No running jobs.")),
        log && card("Recent changes", table(LOG_COLUMNS, log)),
      ];
      return live.length ? 1500 : 5000;
    },
  };
}
