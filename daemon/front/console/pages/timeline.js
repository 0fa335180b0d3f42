// The history page: the summary from `what_happened`, then its timeline, newest first.

import { pageUrl } from "../address.js";
import { read } from "../api.js";
import { html } from "../lib/lit-html.js";
import { stateBadge, target } from "../view/job-list.js";
import { escapeInvisible } from "../view/json.js";
import { linked, sentences } from "../view/answers.js";
import { exactTime, toTimestamp, withZone } from "../view/time.js";
import { card, filterForm, jobLink, table, badge, unbroken } from "../view/widgets.js";
import { realPaths } from "../view/words.js";

/** @type {Record<string, string>} */
const ACCESS_PHRASES = {
  login: "logged in",
  login_failed: "failed to log in",
  denied: "was denied",
  auditor_read: "read as an auditor",
  secret_read: "read a secret",
  lock_taken: "took a lock",
  lock_freed: "no longer holds a lock",
};

/** Says who did what. The row's text continues the sentence. @param {any} row */
function sentence(row) {
  if (row.what === "problem") return html`${row.who} <strong>reported a problem</strong>`;
  if (row.kind === "event") return html`${row.who}: <strong>${row.what}</strong>`;
  if (row.kind === "access")
    return html`${row.who} <strong>${ACCESS_PHRASES[row.what] ?? row.what}</strong>`;
  return html`${row.who} ran
    <strong>${row.what}</strong> ${row.target ? ["on ", target(row)] : null}`;
}

/** @param {any} row */
function outcomeBadge(row) {
  if (row.outcome) return stateBadge(row);
  if (["login_failed", "denied"].includes(row.what)) return badge("denied", "bad");
  return row.what === "problem" ? badge("problem") : null;
}

/** @type {import("../view/widgets.js").Column[]} */
export const TIMELINE_COLUMNS = [
  { head: withZone("Time"), cell: (row) => exactTime(row.time) },
  { head: "Outcome", cell: outcomeBadge, wide: true },
  {
    head: "What",
    cell: (row) =>
      html`<span class="narrow">${outcomeBadge(row)}</span> ${sentence(row)}
        ${row.count ? html`<small>${row.count} times</small>` : null}
        ${row.token && row.summary ? html`<small>token ${row.token}</small>` : null}
        ${row.reason && !row.whole ? html`<small>“${escapeInvisible(row.reason)}”</small>` : null}
        <div class="told dim">
          ${row.job ? unbroken(escapeInvisible(realPaths(row.summary ?? row.text ?? ""))) : linked(row.text ?? "")}
        </div>`,
  },
  { head: "Job", cell: (row) => jobLink(row.job) },
];

/**
 * Leaves out bookkeeping, and in the whole cluster's history also the child jobs.
 * @param {any[]} rows @param {string} [about]
 */
export const notableRows = (rows, about) =>
  rows.filter((row) => !row.bookkeeping && (about || !row.whole)).reverse();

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
          about: "a path, a job, any name",
          since: "1h, 7d, 2026-11-22",
          until: "now",
        })}${content}`,
    async load() {
      const { answers, rows, left_out, from } = await read("what_happened", {
        about: query.about,
        since: toTimestamp(query.since),
        until: toTimestamp(query.until),
        details: true,
      });
      const older = pageUrl("history", { about: query.about, since: from, until: rows[0]?.time });
      content = html`<div class="notice busy">${sentences(answers)}</div>
        ${card("", [
          table(
            TIMELINE_COLUMNS,
            notableRows(rows, query.about),
            rows.length
              ? "The newest rows are all child jobs or bookkeeping."
              : "No record is in this period.",
          ),
          left_out ? html`<p><a href=${older}>${left_out} older rows</a></p>` : null,
        ])}`;
      // An answer about a device probes it, and a probe logs in to the machine.
      return query.about?.startsWith("device:") ? 60_000 : 10_000;
    },
  };
}
