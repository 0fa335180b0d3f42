// Formats timestamps in the browser's time zone, and durations.

import { html } from "../lib/lit-html.js";

// The Swedish locale formats dates as in ISO 8601.
const LOCAL = new Intl.DateTimeFormat("sv", { dateStyle: "short", timeStyle: "medium" });
const zone = new Intl.DateTimeFormat("en", { timeZoneName: "short" }).formatToParts().at(-1)?.value;

/** Appends the time zone to a heading. @param {string} heading */
export const withZone = (heading) => `${heading} (${zone})`;

/** Renders a timestamp, omitting the date if it is today. @param {string | undefined} text */
export function time(text) {
  if (!text) return null;
  const local = LOCAL.format(new Date(text)).replace(LOCAL.format().slice(0, 11), "");
  return html`<time datetime=${text} title=${text}>${local}</time>`;
}

/** @param {number} milliseconds */
export function formatDuration(milliseconds) {
  const seconds = Math.round(milliseconds / 1000);
  if (milliseconds < 1000) return `${Math.max(0, Math.round(milliseconds))} ms`;
  if (seconds < 120) return `${seconds} s`;
  return seconds < 7200 ? `${Math.round(seconds / 60)} min` : `${Math.round(seconds / 3600)} h`;
}

/**
 * Converts "2h", "7d" or a date to RFC 3339. Other input is returned unchanged, and the daemon
 * rejects it.
 * @param {string} [text]
 */
export function toTimestamp(text) {
  const [, count, unit] = /^(\d{1,5}) *([smhd])$/.exec(text ?? "") ?? [];
  const seconds = { s: 1, m: 60, h: 3600, d: 86400 }[unit];
  // JavaScript reads a bare date as UTC, and one with a time in the browser's zone.
  const local = (text ?? "").replace(/^\d{4}-\d\d-\d\d$/, "$&T00:00");
  return new Date(seconds ? Date.now() - Number(count) * seconds * 1000 : local).toJSON() ?? text;
}
