// The configuration page for a path: values with their last change, the change log, and a diff of
// two revisions.

import { pageUrl } from "../address.js";
import { Refusal, read, readOrThrow, denialReason } from "../api.js";
import { html } from "../lib/lit-html.js";
import { isMap, escapeInvisible } from "../view/json.js";
import { time, withZone } from "../view/time.js";
import { Tree, isBranch, root } from "../view/tree.js";
import { ValueEditor } from "../view/value-editor.js";
import { LOG_COLUMNS } from "../view/value.js";
import {
  ACTIONS,
  actionMenu,
  card,
  disabledButton,
  filterForm,
  historyButton,
  jobLink,
  pageActions,
  table,
} from "../view/widgets.js";
import { diff } from "../view/diff.js";
import { realPaths } from "../view/words.js";

const ROLLBACK_PATHS = /^(app|users|groups|settings|schemas|ssl)?(\/|$)/;

/** @param {string} outer @param {string} path */
const covers = (outer, path) => !outer || path === outer || path.startsWith(`${outer}/`);

/** The newest change at or below each path. @param {Record<string, any>} blame */
function latestChanges(blame) {
  const latest = new Map();
  for (const [leaf, change] of Object.entries(blame)) {
    for (let path = leaf; path; path = path.slice(0, Math.max(0, path.lastIndexOf("/")))) {
      if (!(latest.get(path)?.revision > change.revision)) latest.set(path, change);
    }
  }
  return latest;
}

/**
 * @param {Record<string, any>} blame
 * @param {(row: import("../view/tree.js").Row, revision: number | undefined) => unknown} editButton
 * @returns {import("../view/widgets.js").Column[]}
 */
function changeColumns(blame, editButton) {
  const latest = latestChanges(blame);
  /** @param {import("../view/tree.js").Row} row */
  const edit = (row) =>
    row.path.startsWith("app/") && !isBranch(row.value)
      ? editButton(row, latest.get(row.path)?.revision)
      : null;
  return [
    { head: "User", cell: (row) => latest.get(row.path)?.user, wide: true },
    { head: withZone("Changed"), cell: (row) => time(latest.get(row.path)?.time), wide: true },
    { head: "Job", cell: (row) => jobLink(latest.get(row.path)?.job), wide: true },
    { head: ACTIONS, cell: edit },
  ];
}

/** @param {string} path @param {any[]} log @param {string} rollbackDenial */
function changeTable(path, log, rollbackDenial) {
  /** @param {any} row */
  const buttons = ({ revision }) =>
    revision === log[0].revision
      ? html`<small>current</small>`
      : html`<div class="actions">
          <a class="button" href=${pageUrl(`config/${path}`, { from: revision })}>Compare</a>
          ${
            ROLLBACK_PATHS.test(path)
              ? actionMenu([
                  ["Roll back to this", "config_rollback", { revision, path }, rollbackDenial],
                ])
              : null
          }
        </div>`;
  return table([...LOG_COLUMNS, { head: ACTIONS, cell: buttons }], log, "No recorded changes.");
}

/** @param {string} path @param {Record<string, string>} query */
async function comparison(path, { from, to }) {
  /** @type {any[]} */
  const all = await read("config_diff", { from, to });
  const relevant = all.filter((change) => covers(path, change.path) || covers(change.path, path));
  return card(`From revision ${from} to ${to ?? "now"}`, diff(relevant));
}

/**
 * Ignores the error for a missing path, because a deleted path still has a change log.
 * @param {unknown} error
 */
const ignoreMissing = (error) =>
  error instanceof Refusal && !error.data.name ? undefined : Promise.reject(error);

/** @param {import("../address.js").Route} route @returns {import("../address.js").Page} */
export function config({ rest: path, query, draw, refresh }) {
  const tree = new Tree(draw);
  /** @type {ValueEditor | undefined} */
  let editor;
  const closeEditor = () => {
    editor = undefined;
    draw();
    refresh();
  };
  /** @param {import("../view/tree.js").Row} row @param {number | undefined} revision */
  function editButton(row, revision) {
    if (row.path === editor?.path) return html`<button @click=${closeEditor}>Cancel</button>`;
    const open = () => {
      editor = new ValueEditor({ ...row, revision }, draw, closeEditor);
      draw();
      document.getElementById("edited-value")?.focus();
      document.querySelector(".editor")?.scrollIntoView({ block: "nearest" });
    };
    return html`<button @click=${open}>Edit</button>`;
  }
  /** @param {import("../view/tree.js").Row} row */
  const editorOf = (row) => row.path === editor?.path && editor.view();
  /** @type {() => unknown} */
  let content = () => null;
  let revision = -1;
  return {
    title: realPaths(path) || "Configuration",
    view: () =>
      html`<h1>${escapeInvisible(realPaths(path)) || "Configuration"}</h1>
        ${content()}`,
    async load() {
      // An auditor may read the log, but no value.
      const readDenial = await denialReason("config_get");
      if (readDenial) throw new Refusal(readDenial);
      const params = { path: path || undefined, limit: 20, details: true };
      const log = await readOrThrow("config_log", params);
      if (log[0]?.revision === revision) return 20_000;
      const [value, blame, setDenial, rollbackDenial] = await Promise.all([
        read("config_get", { path }).catch(ignoreMissing),
        read("config_blame", { path }).catch(ignoreMissing),
        denialReason("config_set"),
        denialReason("config_rollback"),
      ]);
      const below = !path || isMap(value) ? `${path || "app"}/` : path;
      /** @type {import("../view/widgets.js").Action[]} */
      const actions = [];
      if (!path || covers("app", path))
        actions.push(["Set a value", "config_set", { path: below }, setDenial]);
      if (path.startsWith("app/") && value !== undefined)
        actions.push(["Delete", "config_delete", { path }, setDenial]);
      const compared = query.from && (await comparison(path, query));
      // A large tree has no blame, and an edit without its revision could overwrite a newer change.
      const denied = () => disabledButton("Edit", setDenial);
      const columns = blame ? changeColumns(blame, setDenial ? denied : editButton) : [];
      content = () =>
        html`${pageActions(actions, path && historyButton(`path:${path}`))}
        ${actions.length ? null : html`<p class="cause">This section is changed by <a href=${pageUrl("start")}>its own jobs</a>.</p>`}
        ${path ? null : html`<p class="cause">Your own values go below <code>app</code>. Jobs manage the rest.</p>`}
        ${compared} ${card("Values", tree.view(root(path, value), columns, editorOf))}
        ${card("Changes", [
          filterForm(
            `config/${path}`,
            query,
            { from: "revision", to: "newest" },
            "Show the difference",
          ),
          changeTable(path, log, rollbackDenial),
        ])}`;
      revision = log[0]?.revision;
      return 20_000;
    },
  };
}
