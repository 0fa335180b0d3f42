// Job tables, with child jobs nested below their parent.

import { call } from "../api.js";
import { html } from "../lib/lit-html.js";
import { session } from "../session.js";
import { escapeInvisible } from "./json.js";
import { time, withZone } from "./time.js";
import { ACTIONS, disabledButton, jobLink, table, badge } from "./widgets.js";

/** Maximum number of parent jobs whose progress is fetched. Each costs one call. */
const PROGRESS_JOBS_MAX = 10;
/** Maximum number of child jobs listed per parent. The parent's page shows them all. */
const CHILDREN_MAX = 12;

/** @param {any} job */
export const stateBadge = (job) =>
  badge(job.outcome ?? (job.stage === "submitted" ? "waiting" : "running"));

/** @param {any} [report] */
export const progress = (report) =>
  report?.text
    ? html`<progress max="100" value=${report.percent} aria-label="Progress"></progress
        >${escapeInvisible(report.text)}`
    : null;

/** @param {any} job */
export function cancelButton(job) {
  if (job.outcome) return null;
  if (job.user !== session()?.user && !session()?.cancels_all)
    return disabledButton("Cancel", "only its user, root and exaadm may cancel a job");
  const confirmCancel = () =>
    confirm(`Cancel job ${job.job} (${job.name})?`) && call("job_cancel", [job.job]).catch(alert);
  return html`<button @click=${confirmCancel}>Cancel</button>`;
}

/**
 * Returns the live child jobs in a `job_info` result, at all depths.
 * @param {any} info @returns {any[]}
 */
export const liveChildren = (info) =>
  (info.parts ?? []).flatMap((/** @type {any} */ child) => [
    { ...child, progress: child },
    ...liveChildren(child),
  ]);

/** Adds progress to the records of running jobs. @param {any[]} records */
export async function withProgress(records) {
  const live = new Set(records.filter((job) => !job.outcome).map((job) => job.job));
  const parents = records
    .filter((job) => !job.outcome && !live.has(job.whole))
    .slice(0, PROGRESS_JOBS_MAX);
  const infos = await Promise.all(parents.map((job) => call("job_info", [job.job])));
  const progressById = new Map(
    infos.flatMap((info) => [info, ...liveChildren(info)]).map((job) => [job.job, job.progress]),
  );
  return records.map((job) => ({ ...job, progress: progressById.get(job.job) }));
}

/** Orders each child job after its parent, if the parent is in the list. @param {any[]} records */
function nested(records) {
  const ids = new Set(records.map((job) => job.job));
  /** @type {Map<string, any[]>} */
  const children = new Map();
  for (const job of records) {
    const parentId = ids.has(job.whole) ? job.whole : "";
    children.set(parentId, [...(children.get(parentId) ?? []), job]);
  }
  /** @param {string} parentId @param {number} depth @returns {any[]} */
  const descendants = (parentId, depth) =>
    (children.get(parentId) ?? []).slice(0, depth ? CHILDREN_MAX : undefined).flatMap((job) => {
      const more = (children.get(job.job)?.length ?? 0) - CHILDREN_MAX;
      return [{ ...job, depth, more }, ...descendants(job.job, depth + 1)];
    });
  return descendants("", 0);
}

/** @param {any} job */
const name = (job) =>
  html`${job.name}
    <small
      >${job.key === job.name ? null : job.key} ${job.mode === "dry_run" ? "preview" : null}</small
    >
    ${job.more > 0 ? html`<small>(${job.more} more child jobs)</small>` : null}
    <div class="dim">
      ${progress(job.progress) ?? (job.depth ? null : escapeInvisible(job.reason ?? ""))}
    </div>`;

/** @param {any} job */
const indentation = ({ depth }) =>
  Array.from(
    { length: depth },
    (_, index) => html`<span class="step">${index === depth - 1 ? "↳" : null}</span>`,
  );

/** @param {any[]} records @param {string} empty */
export const jobTable = (records, empty) =>
  table(
    [
      {
        head: "Job",
        cell: (job) => html`<span class="whole">${indentation(job)}${jobLink(job.job)}</span>`,
      },
      { head: "Name", cell: name },
      { head: "State", cell: stateBadge },
      { head: "User", cell: (job) => job.user, wide: true },
      { head: withZone("Submitted"), cell: (job) => time(job.submitted), wide: true },
      { head: ACTIONS, cell: (job) => (job.depth ? null : cancelButton(job)), wide: true },
    ],
    nested(records),
    empty,
  );

/** Loads the job history in pages of 100 records, starting again at the newest on each load. */
export class HistoryPager {
  /** @type {any[]} */
  records = [];
  /** @type {string | null} */
  cursor = null;
  pageCount = 1;

  /** @param {object} filter @param {() => void} refresh */
  constructor(filter, refresh) {
    this.filter = filter;
    this.refresh = refresh;
  }

  async load() {
    const records = [];
    let cursor = null;
    // A page may be empty although older ones are not.
    for (let pages = 0; pages < this.pageCount * (records.length ? 1 : 10); pages++) {
      /** @type {any} */
      const page = await call("job_history", [{ ...this.filter, limit: 100, cursor }]);
      records.push(...page.records);
      if (!(cursor = page.cursor)) break;
    }
    [this.records, this.cursor] = [records, cursor];
  }

  older() {
    const more = () => {
      this.pageCount++;
      this.refresh();
    };
    return this.cursor ? html`<p><button @click=${more}>Older</button></p>` : null;
  }
}
