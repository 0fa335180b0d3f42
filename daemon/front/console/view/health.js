// The health of each area, for the overview's tiles and the sidebar's counts.

import { readIfAllowed } from "../api.js";
import { session } from "../session.js";

/** A `partly` device answers, and a device with only a BMC is never more than that. */
export const DOWN_STATES = ["hung", "unknown", "off"];
const MAX_AGE_DEFAULT_S = 60;
const MAX_AGE_MAX_S = 3600;
const COUNTS_RELOAD_MS = 60_000;

/**
 * Returns a row for each device, or null without the right. The results of the periodic probe are
 * reused, so that open pages add no load on the machines.
 * @returns {Promise<{device: string, state: string, held?: string}[] | null>}
 */
export async function loadDeviceStates() {
  const max_age_s = Math.min(MAX_AGE_MAX_S, (session()?.device_probe_s ?? 0) + MAX_AGE_DEFAULT_S);
  const rows = (await readIfAllowed("device_status", { checks: "state", max_age_s }))?.rows ?? null;
  note("devices", rows);
  return rows;
}

/** @param {any} row */
const hasFailedLastTime = ({ last }) => last?.outcome && last.outcome !== "ok";

/** For each page, which of its rows need a person. @type {Record<string, (row: any) => unknown>} */
export const IS_BAD = {
  nodes: (state) => state === "offline",
  devices: (row) => DOWN_STATES.includes(row.state) && !row.held,
  databases: (info) => info.problems.length,
  templates: (row) => hasFailedLastTime(row) || Object.keys(row.drift).length,
  schedules: hasFailedLastTime,
  feeds: (feed) => feed.error,
};

/** @type {Map<string, {count: number, at: number}>} */
const counts = new Map();
let askedAt = 0;

/** @param {string} page @param {any[] | null} rows */
export const note = (page, rows) =>
  counts.set(page, { count: rows?.filter(IS_BAD[page]).length ?? 0, at: Date.now() });

/** @param {string} page */
export function problemCount(page) {
  const { count = 0, at = 0 } = counts.get(page) ?? {};
  return Date.now() < at + 3 * COUNTS_RELOAD_MS ? count : 0;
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
export async function loadAreas() {
  askedAt = Date.now();
  const [databases, templates, schedules, feeds] = await Promise.all([
    loadDatabases(),
    ...["template_list", "schedule_list", "feed_list"].map((job) => readIfAllowed(job)),
  ]);
  const areas = { databases, templates, schedules, feeds };
  for (const [page, rows] of Object.entries(areas)) note(page, rows);
  return areas;
}

/** Without the periodic probe, a page that is not about devices must not probe them. @param {() => void} draw */
export function refreshProblemCounts(draw) {
  if (Date.now() < askedAt + COUNTS_RELOAD_MS) return;
  const loads = [
    loadAreas(),
    readIfAllowed("node_state").then((states) => note("nodes", Object.values(states ?? {}))),
    session()?.device_probe_s && loadDeviceStates(),
  ];
  Promise.allSettled(loads).then(draw);
}
