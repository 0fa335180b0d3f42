// The jobs that run, then the others. Reads are left out.

import { html } from "../lib/lit-html.js";
import { Pages, jobTable, withProgress } from "../view/job-list.js";
import { card, filter } from "../view/widgets.js";

/** @param {import("../address.js").Place} place @returns {import("../address.js").Page} */
export function jobs({ query, refresh }) {
  const { name, user, outcome, device } = query;
  const pages = new Pages(
    { name, user, outcome, device, kind: name ? undefined : ["modify", "act"] },
    refresh,
  );
  /** @type {unknown} */
  let content;
  return {
    title: "Jobs",
    view: () =>
      html`<h1>Jobs</h1>
        ${filter("jobs", query, {
          name: "any",
          user: "any",
          outcome: "any",
          device: "any",
        })}${content}`,
    async load() {
      await pages.load();
      content = card("", [
        jobTable(await withProgress(pages.records), "No job fits."),
        pages.older(),
      ]);
      return pages.records.some((job) => !job.outcome) ? 1500 : 20_000;
    },
  };
}
