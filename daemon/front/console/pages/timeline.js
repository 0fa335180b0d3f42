// `what_happened`: the answer first, then everything on one line of time, the newest first.

import { address } from "../address.js";
import { read } from "../api.js";
import { html } from "../lib/lit-html.js";
import { visible } from "../view/json.js";
import { moment, time, zoned } from "../view/time.js";
import { card, filter, jobLink, table, word } from "../view/widgets.js";

/** A text with its times in the browser's zone. @param {string} text */
const told = (text) =>
  visible(text)
    .split(/(\d{4}-\d\d-\d\dT[\d:.]+Z)/)
    .map((part, at) => (at % 2 && Date.parse(part) ? time(part) : part));

/** @type {import("../view/widgets.js").Column[]} */
const COLUMNS = [
  { head: zoned("Time"), cell: (row) => time(row.time) },
  { head: "Who", cell: (row) => row.who, wide: true },
  {
    head: "What",
    cell: (row) =>
      html`<span class="narrow">${row.who}</span> <strong>${word(row.what)}</strong>
        <span class="told">${told(row.text ?? "")}</span>
        <small>${visible(row.reason ?? "")}</small>`,
  },
  { head: "Job", cell: (row) => jobLink(row.job) },
];

/** @param {import("../address.js").Place} place @returns {import("../address.js").Page} */
export function timeline({ query }) {
  if (query.device) query.about = `device:${query.device}`;
  /** @type {unknown} */
  let content;
  return {
    title: "History",
    // The master reads every record of the period.
    ignoresNews: true,
    view: () =>
      html`<h1>History</h1>
        ${filter("history", query, {
          about: "path, node, user, job",
          since: "1h, 7d, 2026-11-22",
          until: "now",
        })}${content}`,
    async load() {
      const { answers, rows, left_out, from } = await read("what_happened", {
        about: query.about,
        since: moment(query.since),
        until: moment(query.until),
      });
      const older = address("history", { about: query.about, since: from, until: rows[0]?.time });
      content = html`<div class="notice busy">
          ${answers.map((/** @type {string} */ text) => html`<p>${told(text)}</p>`)}
        </div>
        ${card("", [
          table(COLUMNS, [...rows].reverse(), "Nothing happened in this period."),
          left_out ? html`<p><a href=${older}>${left_out} older rows</a></p>` : null,
        ])}`;
      return 10_000;
    },
  };
}
