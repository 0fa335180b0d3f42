// The newest entries of a BMC's event log.

import { html } from "../lib/lit-html.js";
import { escapeInvisible } from "./json.js";
import { time, withZone } from "./time.js";
import { badge, jobButton, table } from "./widgets.js";

export const ENTRIES_SHOWN = 10;
const TONES = new Map([
  ["critical", "bad"],
  ["warning", "doubtful"],
]);

/** @param {string} device @param {any[]} rows */
export function eventLogTable(device, rows) {
  /** @type {import("./widgets.js").Column[]} */
  const columns = [
    { head: withZone("Time"), cell: (row) => row.time && time(row.time) },
    {
      head: "Severity",
      cell: ({ severity }) => severity && badge(escapeInvisible(severity), TONES.get(severity)),
    },
    { head: "Message", cell: (row) => escapeInvisible(row.message) },
  ];
  const more = html`<p>${jobButton("Older entries", "device_event_log", { device })}</p>`;
  return [table(columns, rows, "The log is empty."), rows.length < ENTRIES_SHOWN ? null : more];
}
