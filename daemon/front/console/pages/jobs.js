// The job list: running jobs first, then finished ones. Read-only jobs are hidden by default.

import { html } from "../lib/lit-html.js";
import { HistoryPager, jobTable, withProgress } from "../view/job-list.js";
import { card, filterForm } from "../view/widgets.js";

/** @param {import("../address.js").Route} route @returns {import("../address.js").Page} */
export function jobs({ query, refresh }) {
  const { name, user, outcome, device } = query;
  const pages = new HistoryPager(
    { name, user, outcome, device, kind: name ? undefined : ["modify", "act"] },
    refresh,
  );
  /** @type {unknown} */
  let content;
  return {
    title: "Jobs",
    view: () =>
      html`<h1>Jobs</h1>
        ${filterForm("jobs", query, {
          name: "any",
          user: "any",
          outcome: "any",
          device: "any",
        })}${content}`,
    async load() {
      await pages.load();
      content = card("", [
        jobTable(await withProgress(pages.records), "No matching jobs."),
        pages.older(),
      ]);
      return pages.records.some((job) => !job.outcome) ? 1500 : 20_000;
    },
  };
}
