// The table of a job that runs on nodes: one row for each node, with its files, steps and result.

import { readIfAllowed } from "../api.js";
import { html } from "../lib/lit-html.js";
import { escapeInvisible } from "./json.js";
import { renderValue } from "./value.js";
import { badge, card, pageLink, table } from "./widgets.js";

/** The members of a node's result that the table or a command's card shows in its own way. */
const SHOWN = ["result", "output", "output_bytes", "status", "truncated", "evidence"];

/** @param {any} output */
export const isByNode = (output) =>
  output instanceof Object &&
  !Array.isArray(output) &&
  Object.entries(output).every(([id, row]) => /^\d+$/.test(id) && typeof row?.result === "string");

/** @param {any} info @returns {Promise<string[]>} */
async function filesOf({ name, parameters, scheduling }) {
  if (name !== "template_apply") return [];
  const then = { path: `templates/${parameters.name}/files`, revision: scheduling.base_revision };
  return Object.keys((await readIfAllowed("config_get", then).catch(() => null)) ?? {});
}

/** @param {any} command */
const step = ({ name, node, result, status, evidence }) =>
  html`<div>
    ${name.replace(new RegExp(`-n${node}$`), "")} ${badge(result === "open" ? "running" : result)}
    <small>${status ? `Exit status ${status}.` : null} ${evidence}</small>
  </div>`;

/** @param {any} info @param {any[]} commands @param {any} output */
export async function nodeSteps(info, commands, output) {
  const results = isByNode(output) ? output : {};
  const ids = [...new Set([...Object.keys(results), ...commands.map(({ node }) => String(node))])];
  if (!ids.length) return null;
  const [nodes, files] = await Promise.all([readIfAllowed("node_list"), filesOf(info)]);
  /** @param {string} id */
  const nameOf = (id) => nodes?.[id]?.name ?? id;
  /** @param {string} id */
  const result = (id) => {
    const rest = Object.entries(results[id] ?? {}).filter(([key]) => !SHOWN.includes(key));
    return [
      badge(results[id]?.result ?? ""),
      rest.length ? renderValue(Object.fromEntries(rest)) : null,
    ];
  };
  /** @param {string} id */
  const paths = (id) =>
    files.map(
      (path) =>
        html`<div><code>${escapeInvisible(path.replaceAll("{node}", nameOf(id)))}</code></div>`,
    );
  /** @type {import("./widgets.js").Column[]} */
  const columns = [
    { head: "Node", cell: (id) => pageLink(`nodes/${nameOf(id)}`, nameOf(id)) },
    ...(files.length ? [{ head: "Files", cell: paths, wide: true }] : []),
    { head: "Steps", cell: (id) => commands.filter(({ node }) => node === Number(id)).map(step) },
    ...(Object.keys(results).length ? [{ head: "Result", cell: result }] : []),
  ];
  return card("Nodes", table(columns, ids));
}
