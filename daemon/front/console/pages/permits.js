// The permits page: permits, and firmware plans that have not been applied yet.

import { call, readOrThrow, denialReason } from "../api.js";
import { html } from "../lib/lit-html.js";
import { toTimestamp, time, withZone } from "../view/time.js";
import { ACTIONS, jobButton, card, jobLink, table } from "../view/widgets.js";

/**
 * Cached `job_info` of finished jobs. A plan is large and never changes.
 * @type {Map<string, any>}
 */
const finishedJobs = new Map();

async function pendingPlans() {
  const { records } = await call("job_history", [
    { name: "firmware_update", since: toTimestamp("1d"), limit: 30 },
  ]);
  /** @type {any[]} */
  const all = await Promise.all(
    records.map((/** @type {any} */ { job }) => finishedJobs.get(job) ?? call("job_info", [job])),
  );
  all.filter((info) => info.ended).forEach((info) => finishedJobs.set(info.job, info));
  const updates = all.filter((info) => info.mode !== "dry_run");
  const applied = new Set(updates.map((info) => info.parameters.plan));
  return updates.filter(
    ({ job, result }) =>
      result.result_output?.next && result.result_output.counts.ready && !applied.has(job),
  );
}

/** @param {any[]} all @param {string} denial */
const permitTable = (all, denial) =>
  table(
    [
      { head: "Permit", cell: (row) => row.permit, wide: true },
      { head: "To", cell: (row) => row.to },
      {
        head: "May",
        cell: (row) =>
          html`${row.may.join(", ")} <small>on</small> ${(row.paths ?? row.devices).join(", ")}
            ${row.reveal ? html`<small>with secrets</small>` : null}`,
      },
      { head: withZone("Until"), cell: (row) => time(row.until) ?? "no expiry", wide: true },
      { head: "Uses left", cell: (row) => row.uses ?? "any", wide: true },
      { head: "By", cell: (row) => row.by, wide: true },
      {
        head: ACTIONS,
        cell: ({ permit }) => jobButton("Revoke", "permit_revoke", { permit }, denial),
      },
    ],
    all,
    "No permits. A permit lets a user run specific jobs on specific devices or paths.",
  );

/** @param {any[]} all @param {string} denial */
const planTable = (all, denial) =>
  table(
    [
      { head: "Plan", cell: (row) => jobLink(row.job) },
      { head: "For", cell: ({ parameters }) => String(parameters.devices ?? parameters.snapshot) },
      { head: "Summary", cell: (row) => row.result.result_output.summary },
      { head: "By", cell: (row) => row.user, wide: true },
      { head: withZone("Created"), cell: (row) => time(row.stages.finished), wide: true },
      {
        head: ACTIONS,
        cell: (row) => jobButton("Apply the plan", row.name, { plan: row.job }, denial),
      },
    ],
    all,
    "No pending firmware plans.",
  );

/** @returns {import("../address.js").Page} */
export function permits() {
  /** @type {unknown} */
  let content;
  return {
    title: "Permits",
    view: () =>
      html`<h1>Permits</h1>
        ${content}`,
    async load() {
      const [all, plans, issue, revoke, update] = await Promise.all([
        readOrThrow("permit_list"),
        pendingPlans(),
        denialReason("permit_issue"),
        denialReason("permit_revoke"),
        denialReason("firmware_update"),
      ]);
      content = html`<div class="row">
          ${jobButton("Issue a permit", "permit_issue", {}, issue)}
        </div>
        ${card("", permitTable(all, revoke))}
        ${card("Pending firmware plans", planTable(plans, update))}`;
      return 20_000;
    },
  };
}
