// The page of one node: its state, what has happened to it, and its jobs.

import { Refusal, denialReason, read, readOrThrow } from "../api.js";
import { html } from "../lib/lit-html.js";
import { time } from "../view/time.js";
import { renderValue } from "../view/value.js";
import { badge, card, definitionList, jobButton, plainPage, table } from "../view/widgets.js";
import { TIMELINE_COLUMNS, localizeTimes, notableRows } from "./timeline.js";

/** @param {any} info */
const facts = (info) =>
  definitionList({
    state: badge(info.state),
    role: badge(info.master ? "master" : info.role),
    id: info.id,
    address: info.address,
    version: info.version,
    revision: info.applied_revision,
    affinity: info.affinity,
    labels: Object.keys(info.labels ?? {}).length ? renderValue(info.labels) : null,
    joined: time(info.added),
    booted: time(info.booted),
  });

/** @param {import("../address.js").Route} route @returns {import("../address.js").Page} */
export function node({ rest: name }) {
  const page = plainPage(`Node ${name}`, async () => {
    const info = await readOrThrow("node_info", { nid: name });
    const nid = info.id;
    if (!nid) throw new Refusal(`there is no node ${name}`);
    const { answers, rows } = await read("what_happened", {
      about: `node:${nid}`,
      limit: 20,
      details: true,
    });
    const [label, job] = info.suspended ? ["Resume", "node_resume"] : ["Suspend", "node_suspend"];
    return html`<div class="row">
        ${jobButton("Label", "node_label", { nid }, await denialReason("node_label"))}
        ${jobButton(label, job, { nid }, await denialReason(job))}
        ${jobButton("Restart", "node_restart", { nodes: nid }, await denialReason("node_restart"))}
      </div>
      ${card("", facts(info))}
      ${card("The last hour", [
        answers.map((/** @type {string} */ text) => html`<p>${localizeTimes(text)}</p>`),
        table(TIMELINE_COLUMNS, notableRows(rows, name), ""),
      ])}`;
  });
  return { ...page, ignoresEvents: true };
}
