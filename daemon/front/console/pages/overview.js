// The overview page, which answers "is anything wrong?": problems first, then a tile for each area,
// failed and running jobs, nodes and recent changes.

import { pageUrl } from "../address.js";
import { backgroundLoader, call, readIfAllowed } from "../api.js";
import { html } from "../lib/lit-html.js";
import { DOWN_STATES, loadDeviceStates } from "../view/device-health.js";
import {
  HistoryPager,
  OpenedJobs,
  TOP_LEVEL_JOBS,
  jobTable,
  withProgress,
} from "../view/job-list.js";
import { toTimestamp } from "../view/time.js";
import { LOG_COLUMNS } from "../view/value.js";
import { badge, card, deviceLink, notice, table } from "../view/widgets.js";

const FAILURES = ["failed", "indeterminate", "timeout"];
const FAILED_JOBS_SHOWN = 8;
const DEVICES_SHOWN = 12;
const AREAS_RELOAD_MS = 3000;
const DEVICES_RELOAD_MS = 10_000;

/**
 * One tile. `total` is undefined for a list that has only the bad entries.
 * @typedef {{title: string, page: string, total?: number, bad: number, badText: string,
 *   goodText?: string}} Area
 */

/** @param {any} row */
const hasFailedLastTime = ({ last }) => last?.outcome && last.outcome !== "ok";

/** @param {number} count @param {string} noun */
const plural = (count, noun) => `${count} ${noun}${count === 1 ? "" : "s"}`;

/** The top-level jobs that failed within a day, newest first. */
async function loadFailedJobs() {
  const since = toTimestamp("1d");
  const pagers = FAILURES.map(
    (outcome) => new HistoryPager({ ...TOP_LEVEL_JOBS, outcome, since }, () => {}),
  );
  await Promise.all(pagers.map((pager) => pager.load()));
  return pagers.flatMap((pager) => pager.records).sort((a, b) => b.index - a.index);
}

/** @returns {Promise<any[] | null>} */
async function loadDatabases() {
  /** @type {string[] | null} */
  const names = await readIfAllowed("db_list");
  const infos = await Promise.all(
    (names ?? []).map((db_name) => readIfAllowed("db_info", { db_name })),
  );
  return names && infos.every(Boolean) ? infos : null;
}

/** Each list is null if the user may not see it. */
async function loadAreas() {
  const [databases, templates, schedules, feeds, failedJobs] = await Promise.all([
    loadDatabases(),
    readIfAllowed("template_list"),
    readIfAllowed("schedule_list"),
    readIfAllowed("feed_list"),
    loadFailedJobs(),
  ]);
  return { databases, templates, schedules, feeds, failedJobs };
}

/**
 * @param {string} title @param {string} page @param {any[] | null | undefined} rows
 * @param {(row: any) => unknown} isBad @param {string} badText @returns {Area[]}
 */
const area = (title, page, rows, isBad, badText) =>
  rows ? [{ title, page, total: rows.length, bad: rows.filter(isBad).length, badText }] : [];

/** @param {Area} area */
function tile({ title, page, total, bad, badText, goodText }) {
  const isEmpty = total === 0;
  const counted = total === undefined ? `${bad}` : `${bad} of ${total}`;
  const text = bad ? `${counted} ${badText}` : isEmpty ? "none" : (goodText ?? `${total} ok`);
  return html`<a class="tile ${bad ? "bad" : isEmpty ? "" : "good"}" href=${pageUrl(page)}>
    ${title} <strong>${text}</strong>
  </a>`;
}

/** @param {{state: string, held?: string}} row */
const isDown = (row) => DOWN_STATES.includes(row.state) && !row.held;

/** One notice for each state in which devices are down. @param {any[]} rows */
const deviceProblems = (rows) =>
  DOWN_STATES.flatMap((state) => {
    const names = rows.filter((row) => isDown(row) && row.state === state).map((row) => row.device);
    if (!names.length) return [];
    const links = names
      .slice(0, DEVICES_SHOWN)
      .map((name, at) => [at ? ", " : "", deviceLink(name)]);
    const more = names.length - DEVICES_SHOWN;
    return html`<p class="notice bad">
      ${names.length} of ${plural(rows.length, "device")} ${names.length === 1 ? "is" : "are"}
      ${state === "unknown" ? "not responding" : state}: ${links}
      ${more > 0 ? html`and <a href=${pageUrl("devices")}>${more} more</a>` : null}
    </p>`;
  });

/** The cluster reports a feed only once it is stuck, so this adds those that fail. */
function clusterProblems(/** @type {any} */ cluster, /** @type {any[]} */ feeds) {
  const ofNodes = Object.entries(cluster.node_problems ?? {}).flatMap(([node, messages]) =>
    messages.map((/** @type {string} */ text) => `node ${node}: ${text}`),
  );
  /** @type {string[]} */
  const texts = [...cluster.health.problems, ...ofNodes];
  const unreported = feeds.filter(
    ({ name, error }) => error && !texts.some((text) => text.includes(`the feed ${name} `)),
  );
  texts.push(...unreported.map(({ name, error }) => `the feed ${name} cannot deliver: ${error}`));
  return texts.map((text) => notice("bad", text));
}

/** @param {any} cluster @param {any} nodes @param {any} states */
const nodeTable = (cluster, nodes, states) =>
  table(
    [
      { head: "Name", cell: ({ name }) => html`<a href=${pageUrl(`nodes/${name}`)}>${name}</a>` },
      { head: "State", cell: (node) => badge(states[node.id] ?? "unknown") },
      {
        head: "Role",
        cell: (node) =>
          badge(node.id === cluster.master ? "master" : (cluster.members[node.id] ?? "")),
      },
      { head: "Address", cell: (node) => node.address, wide: true },
      { head: "Version", cell: (node) => cluster.versions[node.id], wide: true },
    ],
    Object.values(nodes),
  );

/** @param {import("../address.js").Route} route @returns {import("../address.js").Page} */
export const overview = (route) => new Overview(route);

class Overview {
  title = "Overview";
  /** The results that are loaded again after each event. @type {any} */
  current;

  /** @param {import("../address.js").Route} route */
  constructor({ draw, refresh }) {
    this.areas = backgroundLoader(loadAreas, AREAS_RELOAD_MS, draw);
    this.devices = backgroundLoader(loadDeviceStates, DEVICES_RELOAD_MS, draw);
    this.opened = new OpenedJobs(refresh);
  }

  async load() {
    this.devices.startIfDue();
    this.areas.startIfDue();
    const [cluster, nodes, states, log, { records }] = await Promise.all([
      readIfAllowed("cluster_info"),
      readIfAllowed("node_list"),
      readIfAllowed("node_state"),
      readIfAllowed("config_log", { limit: 8, details: true, bookkeeping: false }),
      call("job_history", [{ ...TOP_LEVEL_JOBS, details: true, limit: 1 }]),
    ]);
    const live = records.filter((/** @type {any} */ job) => !job.outcome);
    const running = await withProgress(await this.opened.withChildren(live));
    this.current = { cluster, nodes, states, log, running };
    return running.length ? 1500 : 5000;
  }

  problems() {
    const { areas, devices } = this;
    if (!this.current.cluster)
      return notice("", "You may not see the cluster's health. Your own jobs are below.");
    const notices = [
      ...clusterProblems(this.current.cluster, areas.value?.feeds ?? []),
      ...deviceProblems(devices.value ?? []),
      ...[areas.error, devices.error].flatMap((error) =>
        error ? notice("doubtful", `Not everything could be checked: ${error.message}`) : [],
      ),
    ];
    const failed = areas.value?.failedJobs.length;
    const isComplete = areas.value && devices.value !== undefined;
    if (notices.length) return [html`<h2>Problems</h2>`, notices];
    if (!isComplete) return notice("busy", "The nodes have no problems. Checking the rest …");
    if (failed) return notice("doubtful", `Nothing is down, but ${plural(failed, "job")} failed.`);
    if (devices.value === null || Object.values(areas.value ?? {}).includes(null))
      return notice("good", "No problems in what you may see.");
    return notice("good", "The cluster has no problems.");
  }

  tiles() {
    const { databases, templates, schedules, feeds, failedJobs } = this.areas.value ?? {};
    const { nodes, states } = this.current;
    const nodeStates = nodes && states && Object.keys(nodes).map((id) => states[id]);
    /** @param {any} row */
    const isRolloutBad = (row) => hasFailedLastTime(row) || Object.keys(row.drift).length;
    const areas = [
      ...area("Nodes", "history", nodeStates, (state) => state === "offline", "offline"),
      ...area("Devices", "devices", this.devices.value, isDown, "down"),
      ...area("Databases", "databases", databases, (info) => info.problems.length, "not ok"),
      ...area("Rollouts", "templates", templates, isRolloutBad, "not ok"),
      ...area("Schedules", "schedules", schedules, hasFailedLastTime, "failing"),
      ...area("Feeds", "feeds", feeds, (feed) => feed.error, "failing"),
    ];
    const ofJobs = {
      title: "Jobs, 24 h",
      page: "jobs",
      badText: "failed",
      goodText: "none failed",
    };
    if (failedJobs) areas.push({ ...ofJobs, bad: failedJobs.length });
    return html`<div class="tiles">${areas.map(tile)}</div>`;
  }

  view() {
    if (!this.current) return html`<h1>Overview</h1>`;
    const { cluster, nodes, states, log, running } = this.current;
    const failed = this.areas.value?.failedJobs.slice(0, FAILED_JOBS_SHOWN) ?? [];
    return html`<h1>Overview</h1>
      ${this.problems()} ${this.tiles()}
      ${failed.length ? card("Failed in the last 24 hours", jobTable(failed, "")) : null}
      ${card("Running", jobTable(running, "No running jobs.", this.opened))}
      ${cluster && nodes && states && card("Nodes", nodeTable(cluster, nodes, states))}
      ${log && card("Recent changes", table(LOG_COLUMNS, log))}`;
  }
}
