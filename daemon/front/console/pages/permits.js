// Permits, and the firmware plans that nobody has done yet.

import { call, readOrRefuse, whyNot } from "../api.js";
import { html } from "../lib/lit-html.js";
import { moment, time, zoned } from "../view/time.js";
import { ACTIONS, action, card, jobLink, table } from "../view/widgets.js";

/** A plan is large, and never changes. @type {Map<string, any>} */
const ended = new Map();

async function waitingPlans() {
  const { records } = await call("job_history", [
    { name: "firmware_update", since: moment("1d"), limit: 30 },
  ]);
  /** @type {any[]} */
  const all = await Promise.all(
    records.map((/** @type {any} */ { job }) => ended.get(job) ?? call("job_info", [job])),
  );
  all.filter((info) => info.ended).forEach((info) => ended.set(info.job, info));
  const updates = all.filter((info) => info.mode !== "dry_run");
  const done = new Set(updates.map((info) => info.parameters.plan));
  return updates.filter(
    ({ job, result }) =>
      result.result_output?.next && result.result_output.counts.ready && !done.has(job),
  );
}

/** @param {any[]} all @param {string} why */
const permitTable = (all, why) =>
  table(
    [
      { head: "Permit", cell: (one) => one.permit, wide: true },
      { head: "To", cell: (one) => one.to },
      {
        head: "May",
        cell: (one) => html`${one.may.join(", ")} <small>on</small> ${one.devices.join(", ")}`,
      },
      { head: zoned("Until"), cell: (one) => time(one.until) ?? "no end", wide: true },
      { head: "Uses left", cell: (one) => one.uses ?? "any", wide: true },
      { head: "By", cell: (one) => one.by, wide: true },
      { head: ACTIONS, cell: ({ permit }) => action("Revoke", "permit_revoke", { permit }, why) },
    ],
    all,
    "There is no permit. A permit lets a user do some acts on some devices.",
  );

/** @param {any[]} all @param {string} why */
const planTable = (all, why) =>
  table(
    [
      { head: "Plan", cell: (one) => jobLink(one.job) },
      { head: "For", cell: ({ parameters }) => String(parameters.devices ?? parameters.snapshot) },
      { head: "Summary", cell: (one) => one.result.result_output.summary },
      { head: "By", cell: (one) => one.user, wide: true },
      { head: zoned("Made"), cell: (one) => time(one.stages.finished), wide: true },
      { head: ACTIONS, cell: (one) => action("Do the plan", one.name, { plan: one.job }, why) },
    ],
    all,
    "No firmware plan waits.",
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
        readOrRefuse("permit_list"),
        waitingPlans(),
        whyNot("permit_issue"),
        whyNot("permit_revoke"),
        whyNot("firmware_update"),
      ]);
      content = html`<div class="row">${action("Issue a permit", "permit_issue", {}, issue)}</div>
        ${card("", permitTable(all, revoke))} ${card("Plans that wait", planTable(plans, update))}`;
      return 20_000;
    },
  };
}
