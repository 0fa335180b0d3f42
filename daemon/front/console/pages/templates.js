// The templates page: each template with its files, its last rollout and its drift.

import { readOrThrow } from "../api.js";
import { html } from "../lib/lit-html.js";
import { time, withZone } from "../view/time.js";
import { ACTIONS, badge, card, jobButton, jobLink, table } from "../view/widgets.js";

/** @param {string[]} paths */
const pathList = (paths) => paths.map((path) => html`<div><code>${path}</code></div>`);

/** @param {Record<string, string[]>} drift */
const driftList = (drift) =>
  Object.entries(drift).map(
    ([node, paths]) => html`${badge(`node ${node}`, "doubtful")} ${pathList(paths)}`,
  );

/** @param {any} template */
const buttons = ({ name, drift }) =>
  html`${
    Object.keys(drift).length
      ? jobButton("Overwrite", "template_apply", { name, force: true })
      : jobButton("Apply", "template_apply", { name })
  }
  ${jobButton("Remove", "template_remove", { name })}`;

/** @type {import("../view/widgets.js").Column[]} */
const COLUMNS = [
  {
    head: "Name",
    cell: (row) => html`${row.name} ${row.auto ? null : badge("manual", "doubtful")}`,
  },
  { head: "Files", cell: (row) => pathList(row.files), wide: true },
  { head: "Reads", cell: (row) => pathList(row.reads), wide: true },
  { head: "Nodes", cell: (row) => row.nodes.join(", "), wide: true },
  {
    head: withZone("Last rollout"),
    cell: ({ last }) =>
      last && html`${badge(last.outcome)} ${jobLink(last.job)} ${time(last.finished)}`,
  },
  {
    head: "Behind",
    cell: (row) => (row.stale?.length ? badge(row.stale.join(", "), "doubtful") : null),
  },
  { head: "Drift", cell: (row) => driftList(row.drift) },
  { head: ACTIONS, cell: buttons },
];

/** @returns {import("../address.js").Page} */
export function templates() {
  /** @type {unknown} */
  let content;
  return {
    title: "Templates",
    view: () =>
      html`<h1>Templates</h1>
        ${content}`,
    async load() {
      const all = await readOrThrow("template_list");
      const empty = "No templates. A template renders the configuration into files on the nodes.";
      content = html`<div class="row">${jobButton("Add a template", "template_set", {})}</div>
        ${card("", table(COLUMNS, all, empty))}`;
      return 10_000;
    },
  };
}
