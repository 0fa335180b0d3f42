// All jobs by their groups.

import { address } from "../address.js";
import { call } from "../api.js";
import { html } from "../lib/lit-html.js";
import { card, prose } from "../view/widgets.js";

/** The daemon's limit for calls in one request. */
const BATCH_MAX = 100;

/** @typedef {{name: string, summary: string, group: string}} Entry */

/** @returns {Promise<Entry[]>} */
async function entries() {
  /** @type {string[]} */
  const names = await call("job_list");
  const calls = names.map((name) => ({ methodName: "job_desc", params: [name] }));
  const answers = [];
  while (calls.length)
    answers.push(...(await call("system.multicall", [calls.splice(0, BATCH_MAX)])));
  return answers.map(([[, details]], at) => ({
    name: names[at],
    summary: details[0],
    group: details[8],
  }));
}

/** @param {Entry} job */
const line = ({ name, summary }) =>
  html`<p>
    <a href=${address(`start/${name}`)}>${name}</a><br /><small>${prose(summary)}</small>
  </p>`;

/** @param {import("../address.js").Place} place @returns {import("../address.js").Page} */
export function catalogue({ draw }) {
  /** @type {Entry[]} */
  let all = [];
  let wanted = "";
  /** @param {Event} event */
  const narrow = (event) => {
    wanted = /** @type {HTMLInputElement} */ (event.target).value.toLowerCase();
    draw();
  };
  return {
    title: "Start a job",
    ignoresNews: true,
    async load() {
      all = await entries();
      return 600_000;
    },
    view() {
      const found = all.filter((job) =>
        Object.values(job).join(" ").toLowerCase().includes(wanted),
      );
      const groups = [...new Set(found.map((job) => job.group))].sort();
      return html`<h1>Start a job</h1>
        <div class="field" role="search">
          <label>Find a job <input type="search" @input=${narrow} /></label>
        </div>
        ${all.length && !found.length ? html`<p class="dim">No job fits.</p>` : null}
        <div class="columns">
          ${groups.map((group) =>
            card(group, found.filter((job) => job.group === group).map(line)),
          )}
        </div>`;
    },
  };
}
