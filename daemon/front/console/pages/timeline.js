// The history page: the summary from `what_happened`, then its timeline, newest first.

import { pageUrl } from "../address.js";
import { read } from "../api.js";
import { html } from "../lib/lit-html.js";
import { escapeInvisible } from "../view/json.js";
import { toTimestamp, time, withZone } from "../view/time.js";
import { card, filterForm, jobLink, table, badge } from "../view/widgets.js";

/** Renders a string with its timestamps in the browser's time zone. @param {string} text */
const localizeTimes = (text) =>
  escapeInvisible(text)
    .split(/(\d{4}-\d\d-\d\dT[\d:.]+Z)/)
    .map((segment, index) => (index % 2 && Date.parse(segment) ? time(segment) : segment));

/** @type {import("../view/widgets.js").Column[]} */
export const TIMELINE_COLUMNS = [
  { head: withZone("Time"), cell: (row) => time(row.time) },
  { head: "Who", cell: (row) => row.who, wide: true },
  {
    head: "What",
    cell: (row) =>
      html`<span class="narrow">${row.who}</span> <strong>${badge(row.what)}</strong>
        <span class="told">${localizeTimes(row.text ?? "")}</span>
        <small>${escapeInvisible(row.reason ?? "")}</small>`,
  },
  { head: "Job", cell: (row) => jobLink(row.job) },
];

/** @param {import("../address.js").Route} route @returns {import("../address.js").Page} */
export function timeline({ query }) {
  if (query.device) query.about = `device:${query.device}`;
  /** @type {unknown} */
  let content;
  return {
    title: "History",
    // Reloading is expensive, because the master reads every record in the period.
    ignoresEvents: true,
    view: () =>
      html`<h1>History</h1>
        ${filterForm("history", query, {
          about: "path, node, user, job",
          since: "1h, 7d, 2026-11-22",
          until: "now",
        })}${content}`,
    async load() {
      const { answers, rows, left_out, from } = await read("what_happened", {
        about: query.about,
        since: toTimestamp(query.since),
        until: toTimestamp(query.until),
      });
      const older = pageUrl("history", { about: query.about, since: from, until: rows[0]?.time });
      content = html`<div class="notice busy">
          ${answers.map((/** @type {string} */ text) => html`<p>${localizeTimes(text)}</p>`)}
        </div>
        ${card("", [
          table(TIMELINE_COLUMNS, [...rows].reverse(), "Nothing happened in this period."),
          left_out ? html`<p><a href=${older}>${left_out} older rows</a></p>` : null,
        ])}`;
      return 10_000;
    },
  };
}
