// Lists of jobs, with parts below their whole.

import { call } from "../api.js";
import { html } from "../lib/lit-html.js";
import { session } from "../session.js";
import { visible } from "./json.js";
import { time, zoned } from "./time.js";
import { ACTIONS, forbidden, jobLink, table, word } from "./widgets.js";

/** Wholes whose progress is asked for: each costs a call. */
const FOLLOWED_MAX = 10;
/** Parts that a list shows of one whole; the whole's page has all. */
const PARTS_MAX = 12;

/** @param {any} job */
export const state = (job) =>
  word(job.outcome ?? (job.stage === "submitted" ? "waiting" : "running"));

/** @param {any} [said] */
export const progress = (said) =>
  said?.text
    ? html`<progress max="100" value=${said.percent} aria-label="Progress"></progress
        >${visible(said.text)}`
    : null;

/** @param {any} job */
export function cancel(job) {
  if (job.outcome) return null;
  if (job.user !== session()?.user && !session()?.cancels_all)
    return forbidden("Cancel", "only its user, root and exaadm may cancel a job");
  const ask = () =>
    confirm(`Cancel job ${job.job} (${job.name})?`) && call("job_cancel", [job.job]).catch(alert);
  return html`<button @click=${ask}>Cancel</button>`;
}

/** The live parts of `job_info` at all depths. @param {any} whole @returns {any[]} */
export const liveParts = (whole) =>
  (whole.parts ?? []).flatMap((/** @type {any} */ part) => [
    { ...part, progress: part },
    ...liveParts(part),
  ]);

/** Adds the progress to the jobs that run. @param {any[]} records */
export async function withProgress(records) {
  const live = new Set(records.filter((job) => !job.outcome).map((job) => job.job));
  const wholes = records
    .filter((job) => !job.outcome && !live.has(job.whole))
    .slice(0, FOLLOWED_MAX);
  const infos = await Promise.all(wholes.map((job) => call("job_info", [job.job])));
  const said = new Map(
    infos.flatMap((info) => [info, ...liveParts(info)]).map((job) => [job.job, job.progress]),
  );
  return records.map((job) => ({ ...job, progress: said.get(job.job) }));
}

/** Each part behind its whole, if that is in the list. @param {any[]} records */
function nested(records) {
  const ids = new Set(records.map((job) => job.job));
  /** @type {Map<string, any[]>} */
  const parts = new Map();
  for (const job of records) {
    const whole = ids.has(job.whole) ? job.whole : "";
    parts.set(whole, [...(parts.get(whole) ?? []), job]);
  }
  /** @param {string} whole @param {number} depth @returns {any[]} */
  const below = (whole, depth) =>
    (parts.get(whole) ?? []).slice(0, depth ? PARTS_MAX : undefined).flatMap((job) => {
      const more = (parts.get(job.job)?.length ?? 0) - PARTS_MAX;
      return [{ ...job, depth, more }, ...below(job.job, depth + 1)];
    });
  return below("", 0);
}

/** @param {any} job */
const name = (job) =>
  html`${job.name}
    <small
      >${job.key === job.name ? null : job.key} ${job.mode === "dry_run" ? "preview" : null}</small
    >
    ${job.more > 0 ? html`<small>(${job.more} more parts)</small>` : null}
    <div class="dim">
      ${progress(job.progress) ?? (job.depth ? null : visible(job.reason ?? ""))}
    </div>`;

/** @param {any} job */
const steps = ({ depth }) =>
  Array.from(
    { length: depth },
    (_, at) => html`<span class="step">${at === depth - 1 ? "↳" : null}</span>`,
  );

/** @param {any[]} records @param {string} empty */
export const jobTable = (records, empty) =>
  table(
    [
      {
        head: "Job",
        cell: (job) => html`<span class="whole">${steps(job)}${jobLink(job.job)}</span>`,
      },
      { head: "Name", cell: name },
      { head: "State", cell: state },
      { head: "User", cell: (job) => job.user, wide: true },
      { head: zoned("Submitted"), cell: (job) => time(job.submitted), wide: true },
      { head: ACTIONS, cell: (job) => (job.depth ? null : cancel(job)), wide: true },
    ],
    nested(records),
    empty,
  );

/** The history in pages of 100, of which the newest stays fresh. */
export class Pages {
  /** @type {any[]} */
  records = [];
  /** @type {string | null} */
  cursor = null;
  wanted = 1;

  /** @param {object} filter @param {() => void} refresh */
  constructor(filter, refresh) {
    this.filter = filter;
    this.refresh = refresh;
  }

  async load() {
    const records = [];
    let cursor = null;
    // A page may be empty although older ones are not.
    for (let pages = 0; pages < this.wanted * (records.length ? 1 : 10); pages++) {
      /** @type {any} */
      const page = await call("job_history", [{ ...this.filter, limit: 100, cursor }]);
      records.push(...page.records);
      if (!(cursor = page.cursor)) break;
    }
    [this.records, this.cursor] = [records, cursor];
  }

  older() {
    const more = () => {
      this.wanted++;
      this.refresh();
    };
    return this.cursor ? html`<p><button @click=${more}>Older</button></p>` : null;
  }
}
