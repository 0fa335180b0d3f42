// The job list: running jobs first, then finished ones. Reads and previews are hidden unless the
// filter names a job. Child jobs are folded unless it names a job or a device, or searches.

import { call } from "../api.js";
import { html } from "../lib/lit-html.js";
import { choices } from "../view/field.js";
import { COUNT_KEYS, countTable, loadCounts } from "../view/job-counts.js";
import {
  HistoryPager,
  OpenedJobs,
  TOP_LEVEL_JOBS,
  jobTable,
  withProgress,
} from "../view/job-list.js";
import { toTimestamp } from "../view/time.js";
import { OUTCOMES, jobChart } from "../view/trends.js";
import { card, filterForm } from "../view/widgets.js";

/** A search or a count may read the whole history, so it is seldom repeated. */
const SEARCH_REFRESH_MS = 300_000;

/** Parses `NAME=VALUE`. The node refuses any other text, and names the form. @param {string} [text] */
function parseWhere(text) {
  const [, name, value] = text?.match(/^([^=]+)=(.*)$/) ?? [];
  return name ? { [name.trim()]: value } : text;
}

/** @param {import("../address.js").Route} route @returns {import("../address.js").Page} */
export function jobs({ query, draw, refresh }) {
  const { name, user, outcome, device, text, path, count } = query;
  const [since, until] = [query.since, query.until].map(toTimestamp);
  const where = parseWhere(query.where);
  const isSearch = Boolean(text || where || path);
  const parts = isSearch || Boolean(device);
  const hidden = name ? {} : { ...TOP_LEVEL_JOBS, parts, bookkeeping: false };
  const filter = { name, user, outcome, device, text, where, path, since, until, ...hidden };
  const pages = new HistoryPager(filter, refresh);
  if (query.manual) pages.keeps = (job) => !job.automatic;
  const chart = jobChart(filter, query, draw, isSearch ? SEARCH_REFRESH_MS : undefined);
  const submit = (/** @type {any} */ event) => event.target.form.requestSubmit();
  const beside = html`<label class="check"
    ><input type="checkbox" name="manual" ?checked=${query.manual} @change=${submit} /> Only started
    by hand</label
  >`;
  const opened = new OpenedJobs(refresh);
  /** The job names, users and devices to pick from. @type {string[][] | undefined} */
  let lists;
  /** @type {unknown} */
  let content;
  return {
    title: "Jobs",
    view: () =>
      html`<h1>Jobs</h1>
        ${filterForm(
          "jobs",
          query,
          {
            text: "no space",
            outcome: { options: OUTCOMES },
            since: { suggestions: ["1h", "1d", "7d", "30d"] },
          },
          "Show",
          {
            beside,
            more: {
              name: { options: lists?.[0] ?? [] },
              user: { suggestions: lists?.[1] ?? [] },
              device: { suggestions: lists?.[2] ?? [] },
              until: "now",
              where: "username=eve",
              path: "app/web",
              count: { options: COUNT_KEYS },
            },
          },
        )}
        ${chart.view()} ${content}`,
    loadCharts: chart.load,
    async load() {
      lists ??= await Promise.all([call("job_list"), choices("username"), choices("device")]);
      if (count) {
        const keys = count.split(",");
        content = card("", countTable(keys, await loadCounts(filter, keys)));
        return SEARCH_REFRESH_MS;
      }
      await pages.load();
      const records = await withProgress(await opened.withChildren(pages.records));
      content = card("", [jobTable(records, "No matching jobs.", opened), pages.older()]);
      if (isSearch) return SEARCH_REFRESH_MS;
      return records.some((job) => !job.outcome) ? 1500 : 20_000;
    },
  };
}
