// The job catalogue: all job types, by group.

import { pageUrl } from "../address.js";
import { call } from "../api.js";
import { html } from "../lib/lit-html.js";
import { card, prose } from "../view/widgets.js";

/** The daemon's limit for calls in one request. */
const BATCH_MAX = 100;

/** @typedef {{name: string, summary: string, group: string}} Entry */

/** @returns {Promise<Entry[]>} */
async function loadEntries() {
  /** @type {string[]} */
  const names = await call("job_list");
  const calls = names.map((name) => ({ methodName: "job_desc", params: [name] }));
  const answers = [];
  while (calls.length)
    answers.push(...(await call("system.multicall", [calls.splice(0, BATCH_MAX)])));
  return answers.map(([[, details]], index) => ({
    name: names[index],
    summary: details[0],
    group: details[8],
  }));
}

/** @param {Entry} job */
const jobEntry = ({ name, summary }) =>
  html`<p>
    <a href=${pageUrl(`start/${name}`)}>${name}</a><br /><small>${prose(summary)}</small>
  </p>`;

/** @param {import("../address.js").Route} route @returns {import("../address.js").Page} */
export function catalogue({ draw }) {
  /** @type {Entry[]} */
  let allJobs = [];
  let search = "";
  /** @param {Event} event */
  const onSearch = (event) => {
    search = /** @type {HTMLInputElement} */ (event.target).value.toLowerCase();
    draw();
  };
  return {
    title: "Job catalogue",
    ignoresEvents: true,
    async load() {
      allJobs = await loadEntries();
      return 600_000;
    },
    view() {
      const matches = allJobs.filter((job) =>
        Object.values(job).join(" ").toLowerCase().includes(search),
      );
      const groups = [...new Set(matches.map((job) => job.group))].sort();
      return html`<h1>Job catalogue</h1>
        <div class="field" role="search">
          <label>Find a job <input type="search" @input=${onSearch} /></label>
        </div>
        ${allJobs.length && !matches.length ? html`<p class="dim">No matching jobs.</p>` : null}
        <div class="columns">
          ${groups.map((group) =>
            card(group, matches.filter((job) => job.group === group).map(jobEntry)),
          )}
        </div>`;
    },
  };
}
