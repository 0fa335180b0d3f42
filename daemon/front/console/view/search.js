// The header's search field. It opens the page of a name, path or job, or else its history.

import { navigate, pageUrl } from "../address.js";
import { call, denialReason, readIfAllowed } from "../api.js";
import { html } from "../lib/lit-html.js";
import { isNodeName } from "./words.js";

const LISTS = {
  devices: "device_list",
  databases: "db_list",
  templates: "template_list",
  schedules: "schedule_list",
};

/** @param {string} text */
async function destination(text) {
  if (/^\d+\.\d+$/.test(text)) return pageUrl(`jobs/${text}`);
  if (/^app(\/|$)/.test(text) && !(await denialReason("config_log")))
    return pageUrl(`config/${text}`);
  if (isNodeName(text)) return pageUrl(`nodes/${text}`);
  for (const [page, job] of Object.entries(LISTS)) {
    const list = await readIfAllowed(job);
    /** @type {any[]} */
    const rows = list?.rows ?? list ?? [];
    if (rows.some((row) => (row.device ?? row.name ?? row) === text))
      return pageUrl(`${page}/${text}`);
  }
  return (await call("job_list")).includes(text) ? pageUrl("jobs", { name: text }) : undefined;
}

/** @param {SubmitEvent} event */
async function submit(event) {
  event.preventDefault();
  const form = /** @type {HTMLFormElement} */ (event.target);
  const about = String(new FormData(form).get("anything")).trim();
  if (!about) return;
  navigate((await destination(about).catch(() => undefined)) ?? pageUrl("history", { about }));
  form.reset();
}

export const searchField = html`<form role="search" aria-label="Everything" @submit=${submit}>
  <input
    type="search"
    name="anything"
    aria-label="Search"
    placeholder="Search a name, path or job id"
    autocomplete="off"
  />
</form>`;
