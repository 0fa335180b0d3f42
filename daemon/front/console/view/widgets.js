// UI components shared by the pages.

import { pageUrl, navigate } from "../address.js";
import { html, noChange, nothing } from "../lib/lit-html.js";
import { escapeInvisible } from "./json.js";

const WORDS_BY_TONE = {
  good: "ok up online updated ready returned planned",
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

/** @param {string} name */
export const deviceLink = (name) =>
  html`<a class="whole" href=${pageUrl(`devices/${name}`)}>${name}</a>`;

/** A host list. A single name links to its device. @param {string} hosts */
export const hostList = (hosts) =>
  /^[\w.-]+$/.test(hosts) && hosts !== "all" ? deviceLink(hosts) : escapeInvisible(hosts);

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
 * A field of a filter form: an example for free text, a closed list of `options`, or `suggestions`
 * for free text.
 * @typedef {string | {options: string[]} | {suggestions: string[]}} FilterField
 */

/** @param {string} name @param {FilterField} field @param {string} value */
function filterControl(name, field, value) {
  if (typeof field === "string")
    return html`<input id="filter-${name}" name=${name} value=${value} placeholder=${field} />`;
  if ("suggestions" in field)
    return html`<input
        id="filter-${name}"
        name=${name}
        value=${value}
        placeholder="any"
        list="suggestions-${name}"
      />
      <datalist id="suggestions-${name}">
        ${field.suggestions.map((option) => html`<option value=${option}></option>`)}
      </datalist>`;
  return html`<select id="filter-${name}" name=${name}>
    ${[...new Set(["", ...field.options, value])].map(
      (option) =>
        html`<option value=${option} .selected=${option === value}>${option || "any"}</option>`,
    )}
  </select>`;
}

/**
 * A filter form that stores its fields in the URL's query string.
 * @param {string} path
 * @param {Record<string, string>} query
 * @param {Record<string, FilterField>} fields
 */
export function filterForm(path, query, fields, label = "Show") {
  /** @param {SubmitEvent} event */
  const submit = (event) => {
    event.preventDefault();
    const form = /** @type {HTMLFormElement} */ (event.target);
    navigate(pageUrl(path, Object.fromEntries(new FormData(form))));
  };
  return html`<form class="row" role="search" @submit=${submit}>
    ${Object.entries(fields).map(
      ([name, field]) =>
        html`<div class="filter">
          <label for="filter-${name}">${name}</label>
          ${filterControl(name, field, query[name] ?? "")}
        </div>`,
    )}
    <button>${label}</button>
  </form>`;
}

/** @param {string} path @param {string} label @param {Record<string, unknown>} [query] */
export const pageLink = (path, label, query) =>
  html`<a href=${pageUrl(path, query)}>${escapeInvisible(label)}</a>`;

/** @param {string} about */
export const historyButton = (about) =>
  html`<a class="button" href=${pageUrl("history", { about })}>What happened?</a>`;

/**
 * A page with a heading, and content that is loaded as a whole.
 * @param {string} title @param {() => Promise<unknown>} loadContent
 * @returns {import("../address.js").Page}
 */
export function plainPage(title, loadContent) {
  /** @type {unknown} */
  let content;
  return {
    title,
    view: () =>
      html`<h1>${escapeInvisible(title)}</h1>
        ${content}`,
    async load() {
      content = await loadContent();
      return 10_000;
    },
  };
}
