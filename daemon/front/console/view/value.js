// Renders arbitrary JSON values.

import { label, realPaths } from "./words.js";
import { html } from "../lib/lit-html.js";
import { isMap, escapeInvisible } from "./json.js";
import { terminalText } from "./terminal.js";
import { time, withZone } from "./time.js";
import { SHORT_NAME, definitionList, jobLink, table, badge, unbroken } from "./widgets.js";

/** Keys to show first. The daemon's JSON has its keys in alphabetical order. */
const LEADING_KEYS = [
  "summary",
  "name",
  "device",
  "devices",
  "target",
  "result",
  "runs",
  "from",
  "to",
];
/** @param {Iterable<string>} keys */
const ordered = (keys) =>
  [...keys].sort(
    (a, b) => (LEADING_KEYS.indexOf(a) + 1 || 99) - (LEADING_KEYS.indexOf(b) + 1 || 99),
  );

/** Renders a value as JSON, so that 1 and "1" look different. @param {unknown} value */
export function code(value) {
  const short = JSON.stringify(value) ?? "";
  if (short.length <= SHORT_NAME) return html`<code>${unbroken(escapeInvisible(short))}</code>`;
  return html`<code
    >${escapeInvisible(short.length > 60 ? JSON.stringify(value, null, 2) : short)}</code
  >`;
}

/**
 * Renders any value: a list of maps as a table, and a map as a definition list.
 * @param {any} value
 * @param {string} [key]
 * @returns {unknown}
 */
export function renderValue(value, key) {
  if (value === undefined || value === null) return null;
  if (typeof value === "string") {
    if (["job", "plan"].includes(key ?? "") && /^\d+\.\d+$/.test(value)) return jobLink(value);
    if (key === "compared" && value === "newer") return "update available";
    if (!/[\n\r\x1b]/.test(value)) return badge(value);
    // A carriage return hides the text before it, which is acceptable only in a program's output.
    if (key === "output") return terminalText(value);
    return html`<code>${escapeInvisible(value)}</code>`;
  }
  if (Array.isArray(value) && value.length && value.every(isMap)) {
    const keys = ordered(new Set(value.flatMap(Object.keys)));
    return table(
      keys.map((head) => ({ head, cell: (row) => renderValue(row[head], head) })),
      value,
    );
  }
  const keys = isMap(value)
    ? ordered(Object.keys(value)).filter((name) => value[name] !== null)
    : [];
  return keys.length
    ? definitionList(Object.fromEntries(keys.map((name) => [name, renderValue(value[name], name)])))
    : code(value);
}

/** The plan or the result of a firmware update, without the members that repeat its rows. @param {any} output */
export const firmwareResult = ({ rows, counts, plan, next, ...rest }) => [
  table(
    ordered(new Set(rows.flatMap(Object.keys))).map((key) => ({
      head: label(key),
      cell: (row) =>
        html`<span class=${["why", "devices"].includes(key) ? "" : "whole"}
          >${renderValue(row[key], key)}</span
        >`,
    })),
    rows,
  ),
  definitionList(
    Object.fromEntries(
      Object.entries({ plan, ...rest }).map(([key, it]) => [label(key), renderValue(it, key)]),
    ),
  ),
];

/** Leaves out the members of a result that are empty maps or lists. @param {any} value */
export const withoutEmpty = (value) =>
  isMap(value) && JSON.stringify(value).startsWith("{")
    ? Object.fromEntries(
        Object.entries(value).filter(([, it]) => !["{}", "[]"].includes(JSON.stringify(it))),
      )
    : value;

/** @type {Record<string, string>} */
const REVERT_LABELS = {
  config_undo: "An undo.",
  config_rollback: "A rollback.",
  config_revert: "A revert.",
};

/** The columns for `config_log`. @type {import("./widgets.js").Column[]} */
export const LOG_COLUMNS = [
  { head: "Revision", cell: (row) => row.revision, wide: true },
  { head: "Job", cell: (row) => jobLink(row.job) },
  {
    head: "Change",
    cell: (row) =>
      html`<span class="told">${unbroken(escapeInvisible(realPaths(row.summary)))}</span>
        <div class="dim">${REVERT_LABELS[row.name]} ${escapeInvisible(row.reason ?? "")}</div>`,
  },
  { head: "User", cell: (row) => row.user, wide: true },
  { head: withZone("Time"), cell: (row) => time(row.time), wide: true },
];
