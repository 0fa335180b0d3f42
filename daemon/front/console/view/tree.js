// The configuration as a tree that folds, with a filter.

import { html, nothing } from "../lib/lit-html.js";
import { UNREAD, escapeInvisible, escapeKey, isMap, isSecret } from "./json.js";
import { code } from "./value.js";
import { pageLink, table } from "./widgets.js";
import { realPaths } from "./words.js";

/** A tree with more rows than this begins folded. */
const UNFOLDED_MAX = 60;
const PAGE_ROWS = 100;
const PREVIEW_LENGTH = 100;

/** @typedef {{path: string, name: string, value: unknown, depth: number}} Row */

/** @param {unknown} value @returns {value is Record<string, unknown>} */
export const isBranch = (value) =>
  value === UNREAD || (isMap(value) && Object.keys(value).length > 0 && !isSecret(value));

/** @param {string} path @param {unknown} value @returns {Row} */
export const root = (path, value) => ({ path, name: path, value, depth: -1 });

/** @param {Row} row @returns {Row[]} */
function children({ path, value, depth }) {
  const entries = Object.entries(isBranch(value) ? value : {});
  if (!path) entries.sort(([one], [other]) => Number(other === "app") - Number(one === "app"));
  return entries.map(([name, value]) => {
    const segment = escapeKey(name);
    return { path: path ? `${path}/${segment}` : segment, name, value, depth: depth + 1 };
  });
}

/** @param {Row} row @returns {Row[]} */
export const descendants = (row) => children(row).flatMap((it) => [it, ...descendants(it)]);

/**
 * A small tree is open. The whole configuration opens at `app`, and a large `app` along its first
 * keys, so that a value is in sight.
 * @param {Row} top
 */
function unfoldedAtFirst(top) {
  const own = top.path ? top : children(top).find((row) => row.path === "app");
  if (!own) return [];
  const all = descendants(own);
  if (all.length <= UNFOLDED_MAX) return [own, ...all.filter((row) => row.value !== UNREAD)];
  const firstValue = all.findIndex((row) => row.value === UNREAD || !isBranch(row.value));
  return top.path ? [] : [own, ...all.slice(0, firstValue)];
}

/** A value in one or two lines. @param {Row} row */
export function preview({ path, value }) {
  if (value === undefined) return html`<small>not set</small>`;
  if (isSecret(value)) return html`<small>secret</small>`;
  if (value === UNREAD) return html`<small>…</small>`;
  if (isBranch(value)) {
    const count = Object.keys(value).length;
    return html`<small class="whole">${count} ${count === 1 ? "entry" : "entries"}</small>`;
  }
  const text = JSON.stringify(value);
  if (text.length <= PREVIEW_LENGTH / 2) return code(value);
  return html`<code class="cut">${escapeInvisible(text.slice(0, PREVIEW_LENGTH))}</code>
    ${text.length > PREVIEW_LENGTH ? pageLink(`config/${path}`, "… show all") : null}`;
}

/** A value that a list would cut, or null. @param {unknown} value */
function wholeText(value) {
  const hasLines = typeof value === "string" && value.includes("\n");
  if (!hasLines && JSON.stringify(value).length <= PREVIEW_LENGTH) return null;
  const text = typeof value === "string" ? value : JSON.stringify(value, null, 2);
  return html`<div class="output" tabindex="0"><pre>${escapeInvisible(text)}</pre></div>`;
}

/** What the user has opened and typed outlasts each reload of the values. */
export class Tree {
  /** @type {Map<string, boolean>} */
  opened = new Map();
  filter = "";
  limit = PAGE_ROWS;
  /** The branches that are open until the user folds them. @type {Set<string>} */
  unfolded = new Set();

  /** Whether the node filters the values, and opens their maps, because they are too many. */
  isLarge = false;

  /** @param {() => void} draw @param {() => void} [reload] reads a large tree again */
  constructor(draw, reload = () => {}) {
    this.draw = draw;
    this.reload = reload;
  }

  /** @param {Row} row */
  isOpen = (row) =>
    this.opened.get(row.path) ?? (this.unfolded.has(row.path) || Boolean(this.filter));

  /** @param {Row} row @param {Row} top @returns {boolean} */
  matches(row, top) {
    const hasText = row.value !== undefined && !isBranch(row.value) && !isSecret(row.value);
    const path = this.filter.includes("/") ? row.path : row.path.slice(top.path.length);
    const texts = [path, row.name, hasText ? JSON.stringify(row.value) : ""];
    return (
      texts.some((text) => text.toLowerCase().includes(this.filter)) ||
      children(row).some((it) => this.matches(it, top))
    );
  }

  /** @param {Row} row @returns {Row[]} */
  visible(row, top = row) {
    const found = children(row).filter((it) => !this.filter || this.matches(it, top));
    return found.flatMap((it) => [it, ...(this.isOpen(it) ? this.visible(it, top) : [])]);
  }

  /** @param {Row} row */
  name(row) {
    const isOpen = this.isOpen(row);
    const toggle = () => {
      this.opened.set(row.path, !isOpen);
      if (row.value === UNREAD) this.reload();
      this.draw();
    };
    const fold = html`<button
      class="fold"
      aria-label="Keys of ${row.path}"
      aria-expanded=${isOpen}
      @click=${toggle}
    >
      ${isOpen ? "−" : "+"}
    </button>`;
    return html`<div class="branch">
      ${Array.from({ length: row.depth }, () => html`<i></i>`)}
      ${isBranch(row.value) ? fold : html`<b></b>`}
      ${pageLink(`config/${row.path}`, realPaths(row.name))}
    </div>`;
  }

  /** @param {Event} event */
  setFilter = (event) => {
    this.filter = /** @type {HTMLInputElement} */ (event.target).value.trim().toLowerCase();
    this.limit = PAGE_ROWS;
    this.opened.clear();
    if (this.isLarge) this.reload();
    this.draw();
  };

  showMore = () => {
    this.limit *= 4;
    this.draw();
  };

  /**
   * @param {Row} top
   * @param {import("./widgets.js").Column[]} more
   */
  view(top, more) {
    const isEmpty = !isBranch(top.value) && JSON.stringify(top.value) === "{}";
    const hasNoMatch = isEmpty && this.isLarge && Boolean(this.filter);
    if (top.value === undefined || (isEmpty && !hasNoMatch))
      return table([], [], "Nothing is set here.");
    const name = { head: "Name", cell: (/** @type {Row} */ row) => this.name(row) };
    const columns = [name, { head: "Value", cell: preview }, ...more];
    if (!isBranch(top.value) && !hasNoMatch) {
      const whole = wholeText(top.value);
      return [table(whole ? [name, ...more] : columns, [top]), whole];
    }
    this.unfolded = new Set(unfoldedAtFirst(top).map((row) => row.path));
    const rows = this.visible(top);
    return html`<div class="field" role="search" aria-label="Values">
        <input
          type="search"
          aria-label="Filter"
          placeholder="Filter by key or value"
          @input=${this.setFilter}
        />
      </div>
      ${table(columns, rows.slice(0, this.limit), "No key or value contains that.")}
      ${rows.length > this.limit ? html`<p><small>${this.limit} of ${rows.length} rows</small> <button @click=${this.showMore}>Show more</button></p>` : nothing}`;
  }
}
