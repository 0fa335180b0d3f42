// UI components shared by the pages.

import { pageUrl, navigate } from "../address.js";
import { html, noChange, nothing } from "../lib/lit-html.js";
import { escapeInvisible } from "./json.js";

const WORDS_BY_TONE = {
  good: "ok up online updated ready returned",
  bad: "failed indeterminate hung bad silent refused down offline problem",
  doubtful: "declined cancelled timeout conflict unknown partly off drained draining suspended",
  busy: "running waiting open master joining",
};
const TONES = new Map(
  Object.entries(WORDS_BY_TONE).flatMap(([tone, words]) =>
    words.split(" ").map((state) => [state, tone]),
  ),
);

/**
 * Renders a string, as a coloured badge if it is a state or an outcome.
 * @param {string} text
 * @param {string} [tone] replaces the colour that the word has elsewhere
 */
export function badge(text, tone = TONES.get(text.replace(/\*$/, ""))) {
  return tone ? html`<span class="badge ${tone}">${text}</span>` : escapeInvisible(text);
}

/** Renders text from the daemon, in which backticks mark code. @param {string} text */
export const prose = (text) =>
  text.split("`").map((segment, index) => (index % 2 ? html`<code>${segment}</code>` : segment));

/** @param {string} [id] */
export const jobLink = (id) => (id ? html`<a href=${pageUrl(`jobs/${id}`)}>${id}</a>` : null);

/** @param {unknown} title @param {unknown} content */
export const card = (title, content) =>
  html`<section class="card">${title ? html`<h2>${title}</h2>` : null}${content}</section>`;

/** @param {string} tone @param {string} text */
export const notice = (tone, text) =>
  html`<p class="notice ${tone}">${prose(escapeInvisible(text))}</p>`;

/**
 * A `wide` column is left out on a phone.
 * @typedef {{head: unknown, cell: (row: any) => unknown, wide?: boolean, sort?: string}} Column
 */

/**
 * @param {Column[]} columns
 * @param {any[]} rows
 * @param {string} [empty]
 * @param {(index: number) => boolean} [isDrawn] whether the page shows this row already
 */
export function table(columns, rows, empty = "Nothing.", isDrawn = () => false) {
  if (!rows.length) return html`<p class="dim">${empty}</p>`;
  const classOf = (/** @type {Column} */ column) => (column.wide ? "wide" : nothing);
  return html`<div class="scroll" tabindex="0">
    <table>
      <thead>
        <tr>
          ${columns.map(
            (column) =>
              html`<th class=${classOf(column)} aria-sort=${column.sort ?? nothing}>
                ${column.head}
              </th>`,
          )}
        </tr>
      </thead>
      <tbody>
        ${rows.map((row, index) =>
          isDrawn(index)
            ? noChange
            : html`<tr>
                ${columns.map((col) => html`<td class=${classOf(col)}>${col.cell(row)}</td>`)}
              </tr>`,
        )}
      </tbody>
    </table>
  </div>`;
}

/** The heading of a column of buttons. */
export const ACTIONS = html`<span class="unseen">Actions</span>`;

/**
 * Renders a definition list, omitting null and undefined values.
 * @param {Record<string, unknown>} entries
 */
export const definitionList = (entries) =>
  html`<dl>
    ${Object.entries(entries).map(([name, value]) =>
      value === undefined || value === null
        ? null
        : html`<dt>${name}</dt>
            <dd>${value}</dd>`,
    )}
  </dl>`;

/** A disabled button, followed by the reason. @param {string} label @param {string} denial */
export const disabledButton = (label, denial) =>
  html`<button disabled>${label}</button> <small>${denial}</small>`;

/**
 * A button that opens a job's form.
 * @param {string} label
 * @param {string} job
 * @param {Record<string, unknown>} inputs
 * @param {string} [denial]
 */
export const jobButton = (label, job, inputs, denial) =>
  denial
    ? disabledButton(label, denial)
    : html`<a class="button" href=${pageUrl(`start/${job}`, inputs)}>${label}</a>`;

/**
 * A filter form that stores its fields in the URL's query string.
 * @param {string} path
 * @param {Record<string, string>} query
 * @param {Record<string, string>} examples by field
 */
export function filterForm(path, query, examples, label = "Show") {
  /** @param {SubmitEvent} event */
  const submit = (event) => {
    event.preventDefault();
    navigate(
      pageUrl(
        path,
        Object.fromEntries(new FormData(/** @type {HTMLFormElement} */ (event.target))),
      ),
    );
  };
  return html`<form class="row" role="search" @submit=${submit}>
    ${Object.entries(examples).map(
      ([name, example]) =>
        html`<label
          >${name} <input name=${name} value=${query[name] ?? ""} placeholder=${example}
        /></label>`,
    )}
    <button>${label}</button>
  </form>`;
}
