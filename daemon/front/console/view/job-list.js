// Job tables. Child jobs are folded below their parent, and loaded when the user opens it.

import { call } from "../api.js";
import { html } from "../lib/lit-html.js";
import { session } from "../session.js";
import { escapeInvisible } from "./json.js";
import { formatDuration, time, withZone } from "./time.js";
import { ACTIONS, disabledButton, hostList, jobLink, table, badge, unbroken } from "./widgets.js";
import { jobTitle, readable, realPaths } from "./words.js";

/** Maximum number of parent jobs whose progress is fetched. Each costs one call. */
const PROGRESS_JOBS_MAX = 10;
/** Maximum number of child jobs listed per parent. The parent's page shows them all. */
const CHILDREN_MAX = 50;
const PAGE_SIZE = 100;

/** The filter for jobs that somebody started to change something. */
export const TOP_LEVEL_JOBS = { kind: ["modify", "act"], parts: false, dry_runs: false };

/**
 * Whether a job can have child jobs that are worth showing. Searching the history for them is
 * expensive, so it is done only for these jobs.
 * @param {any} job
 */
export const mayHaveChildren = (job) =>
  /^(device_(power|reboot|run)|firmware_(update|full_update|flash)|node_remove)$/.test(job.name);

/** Whether a job's row can be opened. An action on one device has no child job. @param {any} job */
const isFoldable = (job) =>
  mayHaveChildren(job) &&
  job.name !== "firmware_flash" &&
  !job.planned &&
  (!job.name.startsWith("device_") ||
    !/^[\w.-]+$/.test(job.devices ?? "") ||
    job.devices === "all");

/** @param {any} job */
export const jobState = (job) =>
  job.planned ? "planned" : (job.outcome ?? (job.stage === "submitted" ? "waiting" : "running"));

/** @param {any} job */
export const stateBadge = (job) => badge(jobState(job));

/** @param {any} [report] */
export const progress = (report) =>
  report?.text
    ? html`<progress max="100" value=${report.percent} aria-label="Progress"></progress
        >${escapeInvisible(readable(report.text))}`
    : null;

/** @param {any} job */
export function cancelButton(job) {
  if (job.outcome) return null;
  if (job.user !== session()?.user && !session()?.cancels_all)
    return disabledButton("Cancel", "only its user, root and exaadm may cancel a job");
  const confirmCancel = () =>
    confirm(`Cancel job ${job.job} (${job.name})?`) && call("job_cancel", [job.job]).catch(alert);
  return html`<button class="danger" @click=${confirmCancel}>Cancel</button>`;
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

/** The devices, paths or other things that a job is about. @param {any} job */
export function target({ name, what, devices, target: text = "" }) {
  if (devices) return hostList(devices);
  const template = /^templates\/([\w-]+)/.exec(text)?.[1];
  if (template && (what ?? name)?.startsWith("template_")) return unbroken(template);
  return unbroken(
    escapeInvisible((/^nodes? [\d, ]+$/.test(text) ? readable : realPaths)(text ?? "")),
  );
}

/** @param {any} job */
const duration = ({ submitted, ended, stage }) =>
  submitted && (ended || stage !== "submitted")
    ? formatDuration((ended ? Date.parse(ended) : Date.now()) - Date.parse(submitted))
    : null;

/** @param {any} job */
const name = (job) =>
  html`${jobTitle(job.name ?? "")}
    <small
      ><span class="wide">${job.name}</span> ${job.mode === "dry_run" ? "preview" : null}</small
    >
    <div class="narrow told">${target(job)}</div>
    ${job.more > 0 ? html`<small>(${job.more} more child jobs)</small>` : null}
    <div class="dim">
      ${progress(job.progress) ?? (job.depth || job.whole || (job.automatic && job.name === "template_apply") ? null : escapeInvisible(job.reason ?? ""))}
    </div>
    ${job.match ? html`<div class="dim">${job.match.field}: ${escapeInvisible(job.match.excerpt)}</div>` : null}
    ${job.error ? html`<div class="error">${escapeInvisible(readable(job.error))}</div>` : null}`;

/** @param {any} job */
const indentation = ({ depth }) =>
  Array.from(
    { length: depth },
    (_, index) => html`<span class="step">${index === depth - 1 ? "↳" : null}</span>`,
  );

/** The child jobs of the rows that the user has opened. */
export class OpenedJobs {
  /** @type {Map<string, any[]>} */
  #children = new Map();

  /** @param {() => void} refresh */
  constructor(refresh) {
    this.refresh = refresh;
  }

  /** Returns the records together with the child jobs of the opened ones. @param {any[]} records */
  async withChildren(records) {
    for (const whole of this.#children.keys()) {
      const pager = new HistoryPager({ whole, bookkeeping: false }, this.refresh);
      await pager.load();
      if (this.#children.has(whole)) this.#children.set(whole, pager.records);
    }
    const all = [...records];
    const ids = new Set(records.map((job) => job.job));
    // The loop also visits the children that it appends.
    for (const job of all)
      all.push(...(this.#children.get(job.job) ?? []).filter((child) => !ids.has(child.job)));
    return all;
  }

  /** @param {any} job */
  toggleButton(job) {
    if (!isFoldable(job)) return null;
    const toggle = () => {
      if (!this.#children.delete(job.job)) this.#children.set(job.job, []);
      this.refresh();
    };
    const isOpen = this.#children.has(job.job);
    return html`<button
      class="fold"
      aria-label="Child jobs of ${job.job}"
      aria-expanded=${isOpen}
      @click=${toggle}
    >
      ${isOpen ? "−" : "+"}
    </button>`;
  }
}

/** @param {any[]} records @param {string} empty @param {OpenedJobs} [opened] */
export const jobTable = (records, empty, opened) =>
  table(
    [
      {
        head: "Job",
        cell: (job) =>
          html`<span class="whole"
            >${indentation(job)}${jobLink(job.job)}${opened?.toggleButton(job)}</span
          >`,
      },
      { head: "Name", cell: name },
      { head: "Target", cell: (job) => html`<span class="told">${target(job)}</span>`, wide: true },
      { head: "State", cell: stateBadge },
      { head: "User", cell: (job) => job.user, wide: true },
      { head: withZone("Submitted"), cell: (job) => time(job.submitted), wide: true },
      {
        head: "Duration",
        cell: (job) => html`<span class="whole">${duration(job)}</span>`,
        wide: true,
      },
      { head: ACTIONS, cell: (job) => (job.depth ? null : cancelButton(job)), wide: true },
    ],
    nested(records),
    empty,
  );

/** Loads the job history in pages, starting again at the newest record on each load. */
export class HistoryPager {
  /** @type {any[]} */
  records = [];
  /** @type {string | null} */
  cursor = null;
  pageCount = 1;
  /** A filter that the history does not have. @type {(job: any) => boolean} */
  keeps = () => true;

  /** @param {object} filter @param {() => void} refresh */
  constructor(filter, refresh, pageSize = PAGE_SIZE) {
    this.filter = filter;
    this.refresh = refresh;
    this.pageSize = pageSize;
  }

  async load() {
    const records = [];
    let cursor = null;
    const wanted = this.pageCount * this.pageSize;
    // A page may be short or empty although older ones are not.
    for (let calls = 0; calls < 10 * this.pageCount && records.length < wanted; calls++) {
      const paging = { limit: PAGE_SIZE, cursor, details: true };
      /** @type {any} */
      const page = await call("job_history", [{ ...this.filter, ...paging }]);
      records.push(...page.records.filter(this.keeps));
      if (!(cursor = page.cursor)) break;
    }
    this.records = records;
    this.cursor = cursor;
  }

  older() {
    const more = () => {
      this.pageCount++;
      this.refresh();
    };
    return this.cursor ? html`<p><button @click=${more}>Older</button></p>` : null;
  }
}
