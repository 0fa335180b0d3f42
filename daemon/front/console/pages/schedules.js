// The schedules page: each schedule with its next and last run.

import { readOrThrow } from "../api.js";
import { html } from "../lib/lit-html.js";
import { time, withZone } from "../view/time.js";
import { code } from "../view/value.js";
import { ACTIONS, badge, card, jobButton, jobLink, table } from "../view/widgets.js";

/** @param {any} schedule */
const buttons = ({ name, paused }) =>
  html`${
    paused
      ? jobButton("Resume", "schedule_resume", { name })
      : jobButton("Pause", "schedule_pause", { name })
  }
  ${jobButton("Remove", "schedule_remove", { name })}`;

/** @type {import("../view/widgets.js").Column[]} */
const COLUMNS = [
  { head: "Name", cell: (row) => row.name },
  {
    head: "When",
    cell: (row) => html`<code>${row.cron}</code> <small>${row.zone}</small>`,
    wide: true,
  },
  {
    head: "Job",
    cell: (row) => html`${row.job} ${Object.keys(row.params).length ? code(row.params) : null}`,
    wide: true,
  },
  { head: "User", cell: (row) => row.user, wide: true },
  {
    head: withZone("Next"),
    cell: (row) => (row.paused ? badge("paused", "doubtful") : time(row.next)),
  },
  {
    head: "Last run",
    cell: ({ last }) =>
      last && html`${badge(last.outcome ?? "running")} ${jobLink(last.job)} ${time(last.due)}`,
  },
  { head: ACTIONS, cell: buttons },
];

/** @returns {import("../address.js").Page} */
export function schedules() {
  /** @type {unknown} */
  let content;
  return {
    title: "Schedules",
    view: () =>
      html`<h1>Schedules</h1>
        ${content}`,
    async load() {
      const all = await readOrThrow("schedule_list");
      content = html`<div class="row">${jobButton("Add a schedule", "schedule_add", {})}</div>
        ${card("", table(COLUMNS, all, "No schedules. A schedule runs a job by a cron pattern."))}`;
      return 20_000;
    },
  };
}
