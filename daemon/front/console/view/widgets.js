// The small parts that pages share.

import { address, go } from "../address.js";
import { html, noChange, nothing } from "../lib/lit-html.js";
import { visible } from "./json.js";

const WORDS = {
  good: "ok up online updated ready returned",
  bad: "failed indeterminate hung bad silent refused down offline problem",
  doubtful: "declined cancelled timeout conflict unknown partly off drained draining suspended",
  busy: "running waiting open master joining",
};
const TONES = new Map(
  Object.entries(WORDS).flatMap(([tone, words]) => words.split(" ").map((one) => [one, tone])),
);

/** A text, coloured if it is a state or an outcome. @param {string} text */
export function word(text) {
  const tone = TONES.get(text.replace(/\*$/, ""));
  return tone ? html`<span class="badge ${tone}">${text}</span>` : visible(text);
}

/** A description of the daemon, whose only mark-up is `code`. @param {string} text */
export const prose = (text) =>
  text.split("`").map((part, at) => (at % 2 ? html`<code>${part}</code>` : part));

/** @param {string} [id] */
export const jobLink = (id) => (id ? html`<a href=${address(`jobs/${id}`)}>${id}</a>` : null);

/** @param {unknown} title @param {unknown} content */
export const card = (title, content) =>
  html`<section class="card">${title ? html`<h2>${title}</h2>` : null}${content}</section>`;

/** @param {string} tone @param {string} text */
export const notice = (tone, text) => html`<p class="notice ${tone}">${prose(visible(text))}</p>`;

/**
 * A `wide` column is left out on a phone.
 * @typedef {{head: unknown, cell: (row: any) => unknown, wide?: boolean, sort?: string}} Column
 */

/**
 * @param {Column[]} columns
 * @param {any[]} rows
 * @param {string} [empty]
 * @param {(at: number) => boolean} [isDrawn] whether the page shows this row already
 */
export function table(columns, rows, empty = "Nothing.", isDrawn = () => false) {
  if (!rows.length) return html`<p class="dim">${empty}</p>`;
  const width = (/** @type {Column} */ column) => (column.wide ? "wide" : nothing);
  return html`<div class="scroll" tabindex="0">
    <table>
      <thead>
        <tr>
          ${columns.map(
            (column) =>
              html`<th class=${width(column)} aria-sort=${column.sort ?? nothing}>
                ${column.head}
              </th>`,
          )}
        </tr>
      </thead>
      <tbody>
        ${rows.map((row, at) =>
          isDrawn(at)
            ? noChange
            : html`<tr>
                ${columns.map((column) => html`<td class=${width(column)}>${column.cell(row)}</td>`)}
              </tr>`,
        )}
      </tbody>
    </table>
  </div>`;
}

/** The heading of a column of buttons. */
export const ACTIONS = html`<span class="unseen">Actions</span>`;

/**
 * Names beside values; a value that is missing has no line.
 * @param {Record<string, unknown>} all
 */
export const facts = (all) =>
  html`<dl>
    ${Object.entries(all).map(([name, value]) =>
      value === undefined || value === null
        ? null
        : html`<dt>${name}</dt>
            <dd>${value}</dd>`,
    )}
  </dl>`;

/** A button that cannot be pressed. @param {string} label @param {string} why */
export const forbidden = (label, why) =>
  html`<button disabled>${label}</button> <small>${why}</small>`;

/**
 * A button that opens a job's form.
 * @param {string} label
 * @param {string} job
 * @param {Record<string, unknown>} typed
 * @param {string} [whyNot]
 */
export const action = (label, job, typed, whyNot) =>
  whyNot
    ? forbidden(label, whyNot)
    : html`<a class="button" href=${address(`start/${job}`, typed)}>${label}</a>`;

/**
 * A form that puts its fields into the address.
 * @param {string} path
 * @param {Record<string, string>} query
 * @param {Record<string, string>} examples by field
 */
export function filter(path, query, examples, label = "Show") {
  /** @param {SubmitEvent} event */
  const submit = (event) => {
    event.preventDefault();
    go(
      address(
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
