// Values of any shape, and changes of the configuration.

import { address } from "../address.js";
import { html } from "../lib/lit-html.js";
import { isMap, visible } from "./json.js";
import { time, zoned } from "./time.js";
import { facts, jobLink, table, word } from "./widgets.js";

/** JSON sorts keys by their names, and people read these first. */
const FIRST = ["summary", "name", "device", "devices", "target", "result", "runs", "from", "to"];
/** @param {Iterable<string>} keys */
const ordered = (keys) =>
  [...keys].sort((a, b) => (FIRST.indexOf(a) + 1 || 99) - (FIRST.indexOf(b) + 1 || 99));

/** A value as JSON, so that 1 and "1" differ. @param {unknown} value */
export function code(value) {
  const short = JSON.stringify(value) ?? "";
  return html`<code>${visible(short.length > 60 ? JSON.stringify(value, null, 2) : short)}</code>`;
}

/**
 * A list of maps is a table, and a map a list of facts.
 * @param {any} value
 * @param {string} [key]
 * @returns {unknown}
 */
export function shown(value, key) {
  if (value === undefined || value === null) return null;
  if (typeof value === "string") {
    if (["job", "plan"].includes(key ?? "") && /^\d+\.\d+$/.test(value)) return jobLink(value);
    return value.includes("\n") ? html`<code>${visible(value)}</code>` : word(value);
  }
  if (Array.isArray(value) && value.length && value.every(isMap)) {
    const keys = ordered(new Set(value.flatMap(Object.keys)));
    return table(
      keys.map((head) => ({ head, cell: (row) => shown(row[head], head) })),
      value,
    );
  }
  const keys = isMap(value)
    ? ordered(Object.keys(value)).filter((name) => value[name] !== null)
    : [];
  return keys.length
    ? facts(Object.fromEntries(keys.map((name) => [name, shown(value[name], name)])))
    : code(value);
}

/** Old and new values side by side. @param {any[]} changes */
export const diff = (changes, before = "Before", after = "After") =>
  table(
    [
      {
        head: "Path",
        cell: ({ path }) =>
          html`<a href=${address(`config/${path}`)}><code>${visible(path || "/")}</code></a>`,
      },
      {
        head: before,
        cell: ({ op, old }) =>
          op === "add" ? html`<small>not set</small>` : html`<del class="bad">${code(old)}</del>`,
      },
      {
        head: after,
        cell: ({ op, value }) =>
          op === "remove"
            ? html`<small>removed</small>`
            : html`<ins class="good">${code(value)}</ins>`,
      },
    ],
    changes,
    "Nothing changes.",
  );

/** @type {Record<string, string>} */
const TAKES_BACK = { config_undo: "An undo.", config_rollback: "A rollback." };

/** The columns for `config_log`. @type {import("./widgets.js").Column[]} */
export const LOG = [
  { head: "Revision", cell: (row) => row.revision, wide: true },
  { head: "Job", cell: (row) => jobLink(row.job) },
  {
    head: "Change",
    cell: (row) =>
      html`<code>${visible(row.summary)}</code>
        <div class="dim">${TAKES_BACK[row.name]} ${visible(row.reason ?? "")}</div>`,
  },
  { head: "User", cell: (row) => row.user, wide: true },
  { head: zoned("Time"), cell: (row) => time(row.time), wide: true },
];
