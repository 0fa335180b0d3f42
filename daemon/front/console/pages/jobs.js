// The job list: running jobs first, then finished ones. Reads and previews are hidden unless the
// filter names a job. Child jobs are folded unless it names a job or a device.

import { call } from "../api.js";
import { html } from "../lib/lit-html.js";
import { choices } from "../view/field.js";
import {
  HistoryPager,
  OpenedJobs,
  TOP_LEVEL_JOBS,
  jobTable,
  withProgress,
} from "../view/job-list.js";
import { card, filterForm } from "../view/widgets.js";

const OUTCOMES = ["ok", "failed", "indeterminate", "timeout", "declined", "conflict", "cancelled"];

/** @param {import("../address.js").Route} route @returns {import("../address.js").Page} */
export function jobs({ query, refresh }) {
  const { name, user, outcome, device } = query;
  const hidden = name ? {} : { ...TOP_LEVEL_JOBS, parts: Boolean(device), bookkeeping: false };
  const pages = new HistoryPager({ name, user, outcome, device, ...hidden }, refresh);
  const opened = new OpenedJobs(refresh);
  /** The job names, users and devices to pick from. @type {string[][] | undefined} */
  let lists;
  /** @type {unknown} */
  let content;
  return {
    title: "Jobs",
    view: () =>
      html`<h1>Jobs</h1>
        ${filterForm("jobs", query, {
          name: { options: lists?.[0] ?? [] },
          user: { suggestions: lists?.[1] ?? [] },
          outcome: { options: OUTCOMES },
          device: { suggestions: lists?.[2] ?? [] },
        })}${content}`,
    async load() {
      lists ??= await Promise.all([call("job_list"), choices("username"), choices("device")]);
      await pages.load();
      const records = await withProgress(await opened.withChildren(pages.records));
      content = card("", [jobTable(records, "No matching jobs.", opened), pages.older()]);
      return records.some((job) => !job.outcome) ? 1500 : 20_000;
    },
  };
}
