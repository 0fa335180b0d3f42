// The configuration below a path: values with their origin, changes, and two revisions.

import { address } from "../address.js";
import { Refusal, read, readOrRefuse, whyNot } from "../api.js";
import { html } from "../lib/lit-html.js";
import { typed } from "../view/field.js";
import { isMap, isSecret, visible } from "../view/json.js";
import { time, zoned } from "../view/time.js";
import { LOG, code, diff } from "../view/value.js";
import { ACTIONS, action, card, filter, jobLink, table } from "../view/widgets.js";

/** A larger tree shows one level. */
const UNFOLDED_MAX = 60;
const ROLLED_BACK = /^(app|users|groups|settings|schemas|ssl)?(\/|$)/;

/** @typedef {{path: string, name: string, value: unknown}} Row */

/** @param {string} outer @param {string} path */
const covers = (outer, path) => !outer || path === outer || path.startsWith(`${outer}/`);

/** @param {unknown} value @returns {value is Record<string, unknown>} */
const isBranch = (value) => isMap(value) && Object.keys(value).length > 0 && !isSecret(value);

/** @param {Row} row @param {number} depth @returns {Row[]} */
function unfold(row, depth) {
  if (!depth || !isBranch(row.value)) return [row];
  return Object.entries(row.value).flatMap(([key, value]) => {
    const name = key.replaceAll("~", "~0").replaceAll("/", "~1");
    const below = (/** @type {string} */ above) => (above ? `${above}/${name}` : name);
    return unfold({ path: below(row.path), name: below(row.name), value }, depth - 1);
  });
}

/** The newest change at or below each path. @param {Record<string, any>} blame */
function newest(blame) {
  const found = new Map();
  for (const [leaf, change] of Object.entries(blame)) {
    for (let path = leaf; path; path = path.slice(0, Math.max(0, path.lastIndexOf("/")))) {
      if (!(found.get(path)?.revision > change.revision)) found.set(path, change);
    }
  }
  return found;
}

/**
 * @param {string} path
 * @param {unknown} value
 * @param {Record<string, any>} blame
 * @param {string} whyNotSet
 */
function values(path, value, blame, whyNotSet) {
  const [top, by] = [{ path, name: "", value }, newest(blame)];
  const leaves = value === undefined || JSON.stringify(value) === "{}" ? [] : unfold(top, Infinity);
  /** @param {Row} row */
  const edit = ({ path, value }) =>
    path.startsWith("app/") && !isBranch(value)
      ? action("Edit", "config_set", typed({ path, value }), whyNotSet)
      : null;
  const count = (/** @type {number} */ entries) =>
    html`<small>${entries} ${entries === 1 ? "entry" : "entries"}</small>`;
  return table(
    [
      {
        head: "Name",
        cell: (row) =>
          html`<a href=${address(`config/${row.path}`)}>${visible(row.name || row.path)}</a>`,
      },
      {
        head: "Value",
        cell: (row) =>
          isBranch(row.value) ? count(Object.keys(row.value).length) : code(row.value),
      },
      { head: "User", cell: (row) => by.get(row.path)?.user, wide: true },
      { head: zoned("Changed"), cell: (row) => time(by.get(row.path)?.time), wide: true },
      { head: "Job", cell: (row) => jobLink(by.get(row.path)?.job), wide: true },
      { head: ACTIONS, cell: edit },
    ],
    path && leaves.length <= UNFOLDED_MAX ? leaves : unfold(top, 1),
    "Nothing is set here.",
  );
}

/** @param {string} path @param {any[]} log @param {string} whyNotBack */
function changes(path, log, whyNotBack) {
  /** @param {any} row */
  const buttons = ({ revision }) =>
    revision === log[0].revision
      ? html`<small>current</small>`
      : html`<div class="row">
          <a class="button" href=${address(`config/${path}`, { from: revision })}>Compare</a>
          ${
            ROLLED_BACK.test(path)
              ? action("Roll back to this", "config_rollback", { revision, path }, whyNotBack)
              : null
          }
        </div>`;
  return table([...LOG, { head: ACTIONS, cell: buttons }], log, "No change is known.");
}

/** @param {string} path @param {Record<string, string>} query */
async function comparison(path, { from, to }) {
  /** @type {any[]} */
  const all = await read("config_diff", { from, to });
  const here = all.filter((change) => covers(path, change.path) || covers(change.path, path));
  return card("Two revisions", diff(here, `Revision ${from}`, to ? `Revision ${to}` : "Now"));
}

/** A path that was deleted still has its changes. @param {unknown} error */
const absent = (error) =>
  error instanceof Refusal && !error.data.name ? undefined : Promise.reject(error);

/** @param {import("../address.js").Place} place @returns {import("../address.js").Page} */
export function config({ rest: path, query }) {
  const names = path.split("/").filter(Boolean);
  const crumbs = ["Configuration", ...names].map((name, at) =>
    at === names.length
      ? visible(name)
      : html`<a href=${address(["config", ...names.slice(0, at)].join("/"))}>${visible(name)}</a>
          / `,
  );
  /** @type {unknown} */
  let content;
  let revision = -1;
  return {
    title: path || "Configuration",
    view: () =>
      html`<h1>${crumbs}</h1>
        ${content}`,
    async load() {
      const asked = { path: path || undefined, limit: 20, values: true };
      const log = await readOrRefuse("config_log", asked);
      if (log[0]?.revision === revision) return 20_000;
      const [value, blame, set, back] = await Promise.all([
        read("config_get", { path }).catch(absent),
        read("config_blame", { path }).catch(absent),
        whyNot("config_set"),
        whyNot("config_rollback"),
      ]);
      const below = !path || isMap(value) ? `${path || "app"}/` : path;
      content = html`<div class="row">
          ${
            !path || covers("app", path)
              ? action("Set a value", "config_set", { path: below }, set)
              : html`<small
                  >This section is changed by <a href=${address("start")}>its own jobs</a>.</small
                >`
          }
          ${
            path
              ? null
              : html`<small>Your own values go below <code>app</code>. Jobs keep the rest.</small>`
          }
          ${
            path.startsWith("app/") && value !== undefined
              ? action("Delete", "config_delete", { path }, set)
              : null
          }
        </div>
        ${query.from && (await comparison(path, query))}
        ${card("Values", values(path, value, blame ?? {}, set))}
        ${card("Changes", [
          filter(
            `config/${path}`,
            query,
            { from: "revision", to: "newest" },
            "Show the difference",
          ),
          changes(path, log, back),
        ])}`;
      revision = log[0]?.revision;
      return 20_000;
    },
  };
}
