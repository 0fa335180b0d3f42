// The number of finished jobs by one or two keys.

import { call } from "../api.js";
import { escapeInvisible } from "./json.js";
import { table } from "./widgets.js";

export const COUNT_KEYS = [
  ...["name", "user", "outcome", "kind", "day", "hour"],
  ...["name,outcome", "user,name", "day,outcome", "hour,outcome"],
];

/**
 * Adds up the counts of all pages, and sorts them by their keys.
 * @param {object} filter @param {string[]} keys @returns {Promise<any[]>}
 */
export async function loadCounts(filter, keys) {
  /** @type {Map<string, any>} */
  const rows = new Map();
  let cursor = null;
  do {
    /** @type {any} */
    const page = await call("job_history", [{ ...filter, count: keys, cursor }]);
    for (const row of page.counts) {
      const id = keys.map((key) => row[key]).join("\0");
      rows.set(id, { ...row, count: row.count + (rows.get(id)?.count ?? 0) });
    }
    cursor = page.cursor;
  } while (cursor);
  return [...rows.keys()].sort().map((id) => rows.get(id));
}

/** @param {string} key */
const heading = (key) =>
  key[0].toUpperCase() + key.slice(1) + (key === "day" || key === "hour" ? " (UTC)" : "");

/** @param {string[]} keys @param {any[]} rows */
export const countTable = (keys, rows) =>
  table(
    [...keys, "count"].map((key) => ({
      head: heading(key),
      cell: (row) => escapeInvisible(String(row[key])),
    })),
    rows,
    "No matching jobs.",
  );
