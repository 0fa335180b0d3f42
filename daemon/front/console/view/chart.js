// Small charts as inline SVG. Each has its numbers as text too. They use no `style` attribute,
// because the content security policy forbids it.

import { html, svg } from "../lib/lit-html.js";
import { toneOf } from "./widgets.js";

/** @typedef {{from: number, to: number, tone?: string}} Span */
/** @typedef {{href?: string, text: string, parts: [string, number][]}} Column */

/** The least size in percent, so that one failure among thousands is still seen. */
const COLUMN_MIN = 4;
const SPAN_MIN = 0.6;

/** Bars on the axis from `start` to `end`. @param {Span[]} spans @param {number} start @param {number} end */
export function track(spans, start, end) {
  const share = (/** @type {number} */ at) =>
    Math.max(0, (100 * (at - start)) / Math.max(1, end - start));
  const bar = (/** @type {Span} */ { from, to, tone }) =>
    svg`<rect class=${tone} x="${Math.min(share(from), 100 - SPAN_MIN)}%" width="${Math.max(SPAN_MIN, share(to) - share(from))}%" height="100%" />`;
  return html`<svg class="track" aria-hidden="true">
    ${spans.filter((span) => span.to >= span.from).map(bar)}
  </svg>`;
}

/** @param {[string | undefined, string][]} entries each a tone and its text */
export const legend = (entries) =>
  html`<p class="legend">
    ${entries.map(([tone, text]) => html`<span class=${tone}>${text}</span> `)}
  </p>`;

/** @param {unknown[]} labels */
export const axis = (labels) =>
  html`<div class="axis">${labels.map((text) => html`<small>${text}</small>`)}</div>`;

/** Columns that are stacked by outcome. @param {Column[]} all */
export function columns(all) {
  const sum = (/** @type {number[]} */ values) => values.reduce((a, b) => a + b, 0);
  const most = Math.max(1, ...all.map(({ parts }) => sum(parts.map((part) => part[1]))));
  /** @param {Column} column */
  const draw = ({ href, text, parts }) => {
    const heights = parts.map(([, value]) => Math.max(COLUMN_MIN, (100 * value) / most));
    const top = Math.max(100, sum(heights));
    const rects = parts.map(
      ([outcome], at) =>
        svg`<rect class=${toneOf(outcome)} y=${top - sum(heights.slice(0, at + 1))} height=${heights[at]} width="1" />`,
    );
    return parts.length
      ? html`<a href=${href} title=${text} aria-label=${text}
          ><svg viewBox="0 0 1 ${top}" preserveAspectRatio="none" aria-hidden="true">
            ${rects}
          </svg></a
        >`
      : html`<span></span>`;
  };
  return html`<div class="chart">${all.map(draw)}</div>`;
}
