// A job's stages as a stepper, and what a waiting job waits for.

import { readIfAllowed } from "../api.js";
import { html, nothing } from "../lib/lit-html.js";
import { escapeInvisible } from "./json.js";
import { exactTime, formatDuration } from "./time.js";
import { jobLink, toneOf } from "./widgets.js";

const STAGES = ["submitted", "scheduled", "executed", "finished", "committed"];

/** @param {string} one @param {string} other */
export const pathsOverlap = (one, other) =>
  `${one}/`.startsWith(`${other}/`) || `${other}/`.startsWith(`${one}/`);

/** @param {any} info */
export function stepper({ stages, kind, mode, ended, outcome }) {
  const mayCommit = kind === "modify" && mode !== "dry_run";
  const own = STAGES.filter(
    (stage) => stages[stage] || (!ended && (stage !== "committed" || mayCommit)),
  );
  const last = own.findLast((stage) => stages[stage]);
  /** @param {string} stage */
  const step = (stage) => {
    const isCurrent = stage === last && !ended;
    const hasFailed = stage === "finished" && outcome && outcome !== "ok";
    const tone = hasFailed
      ? toneOf(outcome)
      : isCurrent
        ? "busy"
        : stages[stage]
          ? "good"
          : "ahead";
    const delay = Date.parse(stages[stage]) - Date.parse(stages.submitted);
    const when = stage === "submitted" ? exactTime(stages.submitted) : `+${formatDuration(delay)}`;
    return html`<li class=${tone} aria-current=${isCurrent ? "step" : nothing}>
      <strong>${stage}</strong>
      <small>${stages[stage] ? when : "not yet"} ${hasFailed ? outcome : null}</small>
    </li>`;
  };
  return html`<ol class="stages" aria-label="Stages">
    ${own.map(step)}
  </ol>`;
}

/** Each lock is `read PATH` or `write PATH`. @param {string} one @param {string} other */
const conflict = (one, other) =>
  [one, other].some((lock) => lock.startsWith("write")) &&
  pathsOverlap(one.replace(/^\w+ /, ""), other.replace(/^\w+ /, ""));

/** @param {any} info */
export async function waitReason({ job, stages, outcome, scheduling }) {
  if (stages.scheduled || outcome) return null;
  if (Date.parse(scheduling.not_before) > Date.now())
    return html`<p>It waits for its time, ${exactTime(scheduling.not_before)}.</p>`;
  /** @type {string[]} */
  const own = scheduling.locks;
  /** @type {{job: string, state: string, locks: string[]}[]} */
  const all = (await readIfAllowed("lock_list")) ?? [];
  const place = all.findIndex((other) => other.job === job);
  const holders = all.filter(
    (other, at) =>
      at !== place &&
      (other.state !== "waiting" || at < place) &&
      other.locks.some((lock) => own.some((it) => conflict(it, lock))),
  );
  const links = holders.slice(0, 5).map((other, at) => [at ? ", " : "job ", jobLink(other.job)]);
  return html`<p>
    It waits for ${links.length ? links : "its turn"}.
    ${own.length ? `It needs these locks: ${escapeInvisible(own.join(", "))}.` : null}
  </p>`;
}
