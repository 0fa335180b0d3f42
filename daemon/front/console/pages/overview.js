// Problems first; then members, what runs, and the last changes.

import { call, readIfAllowed } from "../api.js";
import { html } from "../lib/lit-html.js";
import { jobTable, withProgress } from "../view/job-list.js";
import { LOG } from "../view/value.js";
import { card, notice, table, word } from "../view/widgets.js";

/** @param {any} cluster */
function problems(cluster) {
  if (!cluster) return notice("", "You may not see the cluster's health. Your own jobs are below.");
  const ofNodes = Object.entries(cluster.node_problems ?? {}).flatMap(([node, all]) =>
    all.map((/** @type {string} */ text) => `node ${node}: ${text}`),
  );
  const all = [...cluster.health.problems, ...ofNodes];
  return all.length
    ? html`<h2>Problems</h2>
        ${all.map((text) => notice("bad", text))}`
    : notice("good", "The cluster has no problems.");
}

/** @param {any} cluster @param {any} nodes @param {any} states */
const members = (cluster, nodes, states) =>
  table(
    [
      { head: "Name", cell: (node) => node.name },
      { head: "State", cell: (node) => word(states[node.id] ?? "unknown") },
      {
        head: "Seat",
        cell: (node) =>
          word(node.id === cluster.master ? "master" : (cluster.members[node.id] ?? "")),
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
        cluster && nodes && states && card("Members", members(cluster, nodes, states)),
        card("Running", jobTable(live, "No job runs.")),
        log && card("Last changes", table(LOG, log)),
      ];
      return live.length ? 1500 : 5000;
    },
  };
}
