// A job's stages as a stepper, and what a waiting job waits for.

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

/** @param {any} info */
export function waitReason({ waiting }) {
  if (!waiting) return null;
  const { text, until, blocker, state, lock, freeze } = waiting;
  const risk = freeze ? `, when the freeze ${escapeInvisible(freeze)} may decline it` : "";
  if (until) return html`<p>It waits for its time, ${exactTime(until)}${risk}.</p>`;
  if (!blocker) return html`<p>It waits for ${escapeInvisible(text)}.</p>`;
  const whose = blocker.user ? ` (${blocker.name}) of ${blocker.user}` : "";
  return html`<p>
    It waits for job ${jobLink(blocker.job)}${whose}, which has been ${state.replace("_", " ")}
    since ${exactTime(blocker.since)} and blocks the lock <code>${escapeInvisible(lock)}</code>.
  </p>`;
}
