// The devices page: the table from `device_status`, with the least healthy devices first.

import { pageUrl } from "../address.js";
import { readOrThrow, denialReason } from "../api.js";
import { html } from "../lib/lit-html.js";
import { toFormInputs } from "../view/field.js";
import { escapeInvisible } from "../view/json.js";
import { renderValue } from "../view/value.js";
import {
  jobButton,
  card,
  deviceLink,
  filterForm,
  pageActions,
  table,
  badge,
} from "../view/widgets.js";
import { note } from "../view/health.js";
import { jobTitle, label } from "../view/words.js";

/** The interval is long because a probe logs in to every machine. */
const PROBE_INTERVAL_MS = 30_000;
const { compare } = new Intl.Collator("en", { numeric: true });

/** @param {any[]} rows @param {string} [sort] */
function sorted(rows, sort) {
  if (!sort) return rows;
  const [key, sign] = sort.startsWith("-") ? [sort.slice(1), -1] : [sort, 1];
  return [...rows].sort((a, b) => sign * (a[key] - b[key] || compare(a[key] ?? "", b[key] ?? "")));
}

/** @param {any} row */
const advisedJob = (row) => /^device_\w+/.exec(row.advice ?? "")?.[0];

/**
 * Renders the reason that a device is unhealthy, and the recommended action.
 * @param {any} row
 * @param {Map<unknown, string>} denials
 */
function reason(row, denials) {
  const { job, params } = row["advice.call"] ?? {};
  // String parameters in advice are names and keywords, so the form takes them without quotes.
  const strings = Object.keys(params ?? {}).filter((name) => typeof params[name] === "string");
  const schemas = Object.fromEntries(strings.map((name) => [name, { type: "string" }]));
  const button =
    advisedJob(row) &&
    jobButton(
      row.advice.replace(/^\w+/, jobTitle),
      job,
      toFormInputs(params ?? {}, schemas),
      job ? "" : denials.get(advisedJob(row)) || "no permit covers this device",
    );
  return html`${escapeInvisible(row.reason ?? "")}
    <small>${row.state === "off" ? "off" : escapeInvisible(row.why ?? "")}</small>
    ${row.advice ? html`<div>${button ?? escapeInvisible(row.advice)}</div>` : null}`;
}

/** @param {import("../address.js").Route} route @param {string} key */
function heading({ query, draw }, key) {
  const sort = query.sort === key ? `-${key}` : key;
  /** Sorts the loaded rows without probing again. @param {Event} event */
  const resort = (event) => {
    event.preventDefault();
    history.replaceState(null, "", pageUrl("devices", Object.assign(query, { sort })));
    draw();
  };
  return {
    head: html`<a href=${pageUrl("devices", { ...query, sort })} @click=${resort} title=${key}
      >${label(key)}</a
    >`,
    sort: { [key]: "ascending", [`-${key}`]: "descending" }[query.sort],
    wide: !["device", "state", "reason"].includes(key),
  };
}

/** @param {import("../address.js").Route} route @returns {import("../address.js").Page} */
export function devices(route) {
  const { query } = route;
  const groups = query.groups?.split(",").map((group) => `group:${group.trim()}`) ?? [];
  const selector = [...groups, query.devices].filter(Boolean).join() || undefined;
  const denials = new Map();
  /** @type {any} */
  let status;
  /** The serialized inputs of each rendered row, used to skip unchanged rows. @type {string[]} */
  let renderedRows = [];
  /** @param {string} key @param {any} row */
  const cell = (key, row) => {
    if (key === "device") return deviceLink(row.device);
    return key === "reason" ? reason(row, denials) : renderValue(row[key]);
  };
  const rows = () => {
    const keys = [
      ...status.columns.filter((/** @type {string} */ key) => key !== "reason" && key !== "advice"),
      "reason",
    ];
    const [before, all] = [renderedRows, sorted(status.rows, query.sort)];
    renderedRows = all.map((row) => JSON.stringify([keys, row, denials.get(advisedJob(row))]));
    return html`<div class="row">
        ${Object.entries(status.counts).map(
          ([state, count]) => html`<span>${count} ${badge(state)}</span>`,
        )}
        <button @click=${route.refresh}>Probe again</button>
      </div>
      ${card(
        "",
        table(
          keys.map((key) => ({ ...heading(route, key), cell: (row) => cell(key, row) })),
          all,
          "No devices.",
          (index) => renderedRows[index] === before[index],
        ),
      )} `;
  };
  return {
    title: "Devices",
    ignoresEvents: true,
    view: () =>
      html`<h1>Devices</h1>
        ${status && pageActions([["Register devices", "device_set", {}, denials.get("device_set")]])}
        ${filterForm("devices", query, {
          devices: "all",
          groups: "any",
          checks: "all",
        })}${status && rows()}`,
    async load() {
      status = await readOrThrow("device_status", { devices: selector, checks: query.checks });
      if (!selector && !query.checks) note("devices", status.rows);
      for (const job of new Set(["device_set", ...status.rows.map(advisedJob).filter(Boolean)]))
        denials.set(job, await denialReason(job));
      return PROBE_INTERVAL_MS;
    },
  };
}
