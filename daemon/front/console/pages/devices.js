// The table of `device_status`, the worst first.

import { address } from "../address.js";
import { readOrRefuse, whyNot } from "../api.js";
import { html } from "../lib/lit-html.js";
import { typed } from "../view/field.js";
import { visible } from "../view/json.js";
import { shown } from "../view/value.js";
import { action, card, filter, table, word } from "../view/widgets.js";

/** A look logs in to every machine. */
const LOOK_EVERY_MS = 30_000;
const { compare } = new Intl.Collator("en", { numeric: true });

/** @param {any[]} rows @param {string} [sort] */
function sorted(rows, sort) {
  if (!sort) return rows;
  const [key, sign] = sort.startsWith("-") ? [sort.slice(1), -1] : [sort, 1];
  return [...rows].sort((a, b) => sign * (a[key] - b[key] || compare(a[key] ?? "", b[key] ?? "")));
}

/** @param {any} row */
const advised = (row) => /^device_\w+/.exec(row.advice ?? "")?.[0];

/**
 * Why a row is not well, and what to do.
 * @param {any} row
 * @param {Map<unknown, string>} refusals
 */
function reason(row, refusals) {
  const { job, params } = row["advice.call"] ?? {};
  // The strings of an advice are names and keywords, whose fields take them without quotes.
  const strings = Object.keys(params ?? {}).filter((name) => typeof params[name] === "string");
  const schemas = Object.fromEntries(strings.map((name) => [name, { type: "string" }]));
  const button =
    advised(row) &&
    action(
      row.advice,
      job,
      typed(params ?? {}, schemas),
      job ? "" : refusals.get(advised(row)) || "no permit covers this device",
    );
  return html`${visible(row.reason ?? "")}
    <small>${visible(row.why ?? "")}</small>
    ${row.advice ? html`<div>${button ?? visible(row.advice)}</div>` : null}`;
}

/** @param {import("../address.js").Place} place @param {string} key */
function heading({ query, draw }, key) {
  const sort = query.sort === key ? `-${key}` : key;
  /** Sorting needs no new look. @param {Event} event */
  const resort = (event) => {
    event.preventDefault();
    history.replaceState(null, "", address("devices", Object.assign(query, { sort })));
    draw();
  };
  return {
    head: html`<a href=${address("devices", { ...query, sort })} @click=${resort}>${key}</a>`,
    sort: { [key]: "ascending", [`-${key}`]: "descending" }[query.sort],
    wide: !["device", "state", "reason"].includes(key),
  };
}

/** @param {import("../address.js").Place} place @returns {import("../address.js").Page} */
export function devices(place) {
  const { query } = place;
  const groups = query.groups?.split(",").map((group) => `group:${group.trim()}`) ?? [];
  const chosen = [...groups, query.devices].filter(Boolean).join() || undefined;
  const refusals = new Map();
  /** @type {any} */
  let status;
  /** All that each row in the page was drawn from. @type {string[]} */
  let drawn = [];
  /** @param {string} key @param {any} row */
  const cell = (key, row) => {
    if (key === "device")
      return html`<a class="whole" href=${address("history", { device: row.device })}
        >${row.device}</a
      >`;
    return key === "reason" ? reason(row, refusals) : shown(row[key]);
  };
  const rows = () => {
    const keys = [
      ...status.columns.filter((/** @type {string} */ key) => key !== "reason" && key !== "advice"),
      "reason",
    ];
    const [before, all] = [drawn, sorted(status.rows, query.sort)];
    drawn = all.map((row) => JSON.stringify([keys, row, refusals.get(advised(row))]));
    return html`<div class="row">
        ${Object.entries(status.counts).map(
          ([state, count]) => html`<span>${count} ${word(state)}</span>`,
        )}
        <button @click=${place.refresh}>Look again</button>
      </div>
      ${card(
        "",
        table(
          keys.map((key) => ({ ...heading(place, key), cell: (row) => cell(key, row) })),
          all,
          "There is no device.",
          (at) => drawn[at] === before[at],
        ),
      )}
      <div class="row">
        ${action("Register devices", "device_set", {}, refusals.get("device_set"))}
      </div>`;
  };
  return {
    title: "Devices",
    ignoresNews: true,
    view: () =>
      html`<h1>Devices</h1>
        ${filter("devices", query, {
          devices: "all",
          groups: "any",
          checks: "all",
        })}${status && rows()}`,
    async load() {
      status = await readOrRefuse("device_status", { devices: chosen, checks: query.checks });
      for (const job of new Set(["device_set", ...status.rows.map(advised).filter(Boolean)]))
        refusals.set(job, await whyNot(job));
      return LOOK_EVERY_MS;
    },
  };
}
