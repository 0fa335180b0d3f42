// The nodes or child jobs of a job, in the order of their turns, with bars on one time axis.

import { html } from "../lib/lit-html.js";
import { track } from "./chart.js";
import { jobState, progress, target } from "./job-list.js";
import { escapeInvisible } from "./json.js";
import { formatDuration } from "./time.js";
import { badge, card, jobLink, toneOf } from "./widgets.js";
import { jobTitle, readable } from "./words.js";

/**
 * `order` is the time at which its turn began.
 * @typedef {{name: unknown, state: string, spans: import("./chart.js").Span[], order: number,
 *   note: unknown, more?: unknown}} Turn
 */

/** @param {string} state @param {string} [begun] @param {string} [ended] @returns {import("./chart.js").Span[]} */
export function spanOf(state, begun, ended) {
  if (!begun || state === "waiting") return [];
  const from = Date.parse(begun);
  const to = ended ? Date.parse(ended) : state === "running" ? Date.now() : from;
  return [{ from, to: Math.max(from, to), tone: toneOf(state) }];
}

/** @param {any} job @returns {Turn} */
export const childTurn = (job) => ({
  name: html`${target(job)}`,
  state: jobState(job),
  spans: spanOf(jobState(job), job.submitted, job.ended),
  order: Date.parse(job.submitted) || Infinity,
  note: html`${jobLink(job.job)}
    <span title=${job.name}>${jobTitle(job.name)}</span> ${progress(job.progress)}`,
  more: job.error && html`<div class="error">${escapeInvisible(readable(job.error))}</div>`,
});

/** @param {string} title @param {Turn[]} turns @param {unknown} [footer] */
export function turnList(title, turns, footer) {
  if (!turns.length) return null;
  const spans = turns.flatMap((turn) => turn.spans);
  const [start, end] = [
    Math.min(...spans.map((it) => it.from)),
    Math.max(...spans.map((it) => it.to)),
  ];
  const done = turns.filter((turn) => !["running", "waiting", "not_run"].includes(turn.state));
  /** @param {Turn} turn */
  const row = ({ name, state, spans, note, more }) =>
    html`<li>
      <strong class="told">${name}</strong> <span>${badge(state)}</span> ${track(spans, start, end)}
      <span class="took"
        >${state === "running" && spans.length ? "~" : null}${spans.length ? formatDuration(spans.reduce((sum, it) => sum + it.to - it.from, 0)) : null}</span
      >
      <small class="note">${note}</small>
      <div class="more">${more}</div>
    </li>`;
  return card(
    html`${title} <small>${done.length} of ${turns.length} ended</small>`,
    html`<ol class="turns">
        ${turns.toSorted((a, b) => a.order - b.order || 0).map(row)}
      </ol>
      ${footer}`,
  );
}
