// The configuration page for a path: values with their last change, the change log, and a diff of
// two revisions.

import { pageUrl } from "../address.js";
import { Refusal, denialReason, ignoreFailure, read, readNarrowly } from "../api.js";
import { html } from "../lib/lit-html.js";
import { covers, matching, permittedPaths, readOpen, readParts } from "../values.js";
import { isMap, escapeInvisible } from "../view/json.js";
import { time, withZone } from "../view/time.js";
import { Tree, isBranch, root } from "../view/tree.js";
import { ValueEditor } from "../view/value-editor.js";
import { LOG_COLUMNS } from "../view/value.js";
import {
  ACTIONS,
  actionMenu,
  card,
  filterForm,
  historyButton,
  jobLink,
  pageActions,
  table,
} from "../view/widgets.js";
import { diff } from "../view/diff.js";
import { realPaths } from "../view/words.js";

const ROLLBACK_PATHS = /^(app|users|groups|settings|schemas|ssl)?(\/|$)/;

const LOG_ROWS = 20;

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

/** @param {Record<string, any>} blame @returns {import("../view/widgets.js").Column[]} */
function blameColumns(blame) {
  const latest = latestChanges(blame);
  if (!latest.size) return [];
  return [
    { head: "User", cell: (row) => latest.get(row.path)?.user, wide: true },
    { head: withZone("Changed"), cell: (row) => time(latest.get(row.path)?.time), wide: true },
    { head: "Job", cell: (row) => jobLink(latest.get(row.path)?.job), wide: true },
  ];
}

/** A very large tree has no blame. @param {string[]} parts */
async function loadBlame(parts) {
  const load = (/** @type {string} */ path) => read("config_blame", { path }).catch(ignoreFailure);
  return Object.assign({}, ...(await Promise.all(parts.map(load))));
}

/** @param {string[]} parts @returns {Promise<any[]>} */
async function loadLog(parts) {
  /** @param {string} path */
  const load = (path) =>
    read("config_log", { path: path || undefined, limit: LOG_ROWS, details: true });
  const rows = (await Promise.all(parts.map(load))).flat();
  return rows.sort((one, other) => other.revision - one.revision).slice(0, LOG_ROWS);
}

/** @param {string} path @param {any[]} log @param {{mayCompare: boolean, mayRollBack: boolean}} rights */
function changeCard(path, log, { mayCompare, mayRollBack }, query = {}) {
  /** @param {any} row */
  const buttons = ({ revision }) =>
    revision === log[0].revision
      ? html`<small>current</small>`
      : html`<div class="actions">
          ${mayCompare ? html`<a class="button" href=${pageUrl(`config/${path}`, { from: revision })}>Compare</a>` : null}
          ${
            mayRollBack && ROLLBACK_PATHS.test(path)
              ? actionMenu([["Roll back to this", "config_rollback", { revision, path }]])
              : null
          }
        </div>`;
  const fields = { from: "revision", to: "newest" };
  return card("Changes", [
    mayCompare ? filterForm(`config/${path}`, query, fields, "Show the difference") : null,
    table([...LOG_COLUMNS, { head: ACTIONS, cell: buttons }], log, "No recorded changes."),
  ]);
}

/** @param {string} path @param {Record<string, string>} query */
async function comparison(path, { from, to }) {
  /** @type {any[]} */
  const changes = await readNarrowly("config_diff", { from, to, path: path || undefined }, "path");
  return card(`From revision ${from} to ${to ?? "now"}`, diff(changes));
}

/**
 * @param {string} path @param {unknown} value @param {string[]} settable @param {string[]} deletable
 * @returns {Promise<import("../view/widgets.js").Action[]>}
 */
async function loadActions(path, value, settable, deletable) {
  const own = settable[0] === "" ? "app" : settable[0];
  const isValue = own === path && !isMap(value);
  const mayFreeze = !(await denialReason("cluster_freeze_add"));
  const actions = [
    own && covers("app", own) && ["Set a value", "config_set", { path: isValue ? own : `${own}/` }],
    mayFreeze &&
      /^(app|templates)(\/|$)/.test(path || "app") && [
        "Freeze",
        "cluster_freeze_add",
        { paths: path || "app" },
      ],
    deletable[0] === path &&
      path.startsWith("app/") &&
      value !== undefined && ["Delete", "config_delete", { path }],
  ];
  return /** @type {any[]} */ (actions).filter(Boolean);
}

/** @param {string} path @param {boolean} isWhole */
function explanation(path, isWhole) {
  if (!isWhole) return "These are the paths of your permits.";
  if (!path) return html`Your own values go below <code>app</code>. Jobs manage the rest.`;
  return covers("app", path)
    ? null
    : html`This section is changed by <a href=${pageUrl("start")}>its own jobs</a>.`;
}

/** @param {import("../address.js").Route} route @returns {import("../address.js").Page} */
export function config({ rest: path, query, draw, refresh }) {
  let shown = "";
  const tree = new Tree(draw, () => {
    shown = "";
    refresh();
  });
  /** What the user must know of a large tree's rows. */
  let omission = "";
  /** @param {string[]} readable */
  async function readTree(readable) {
    const { filter } = tree;
    if (tree.isLarge && filter) {
      omission = "The filter shows the first 200 matches.";
      return readParts(path, readable, matching(filter));
    }
    let [isLarge, cut] = [false, ""];
    /** @param {string} at */
    const isOpen = (at) => tree.opened.get(at) ?? at === "app";
    /** @param {string} at @param {boolean} isCut */
    const onLarge = (at, isCut) => ([isLarge, cut] = [true, isCut ? at : cut]);
    const value = await readParts(path, readable, (part) => readOpen(part, isOpen, onLarge));
    tree.isLarge = isLarge;
    omission = cut && `${realPaths(cut)} has more keys than are shown. The filter finds them.`;
    return value;
  }
  /** @type {ValueEditor | undefined} */
  let editor;
  /** @param {import("../view/tree.js").Row} row */
  function editButton(row) {
    /** @param {Event} event */
    const open = ({ target }) => {
      if (editor && !editor.mayClose()) return;
      // The next editor must not inherit the fields of this one.
      editor?.close();
      const opened = new ValueEditor(row, draw, () => {
        refresh();
        // A slow save may end after the next editor has opened.
        if (editor !== opened) return;
        editor = undefined;
        draw();
        /** @type {HTMLElement} */ (target).focus({ preventScroll: true });
      });
      editor = opened;
      draw();
      document.getElementById("field-value")?.focus();
    };
    return html`<button aria-expanded=${row.path === editor?.path} @click=${open}>Edit</button>`;
  }
  /** @type {() => unknown} */
  let content = () => null;
  return {
    title: realPaths(path) || "Configuration",
    get isDirty() {
      return editor?.isDirty;
    },
    view: () =>
      html`<h1>${escapeInvisible(realPaths(path)) || "Configuration"}</h1>
        ${content()} ${editor?.view()}`,
    async load() {
      const jobs = ["config_get", "config_log", "config_blame", "config_set", "config_delete"];
      const rights = await permittedPaths(path, jobs);
      const [readable, logged, blamed, settable, deletable] = rights;
      // An auditor may read the log, but no value.
      if (!readable.length) throw new Refusal(await denialReason("config_get", { path }));
      // A permit's holder gets no events of other people's changes.
      const delayMs = (await denialReason("config_get")) ? 3000 : 20_000;
      const log = await loadLog(logged);
      // Only a log of all readable paths shows that nothing has changed.
      const asked = JSON.stringify([tree.filter, [...tree.opened]]);
      const newest =
        String(logged) === String(readable) && logged.length
          ? JSON.stringify([log[0], rights])
          : "";
      if (newest && newest === shown) return delayMs;
      const [value, blame, diffDenial, rollbackDenial] = await Promise.all([
        readTree(readable),
        loadBlame(blamed),
        denialReason("config_diff"),
        denialReason("config_rollback"),
      ]);
      const actions = await loadActions(path, value, settable, deletable);
      const compared = query.from && !diffDenial ? await comparison(path, query) : null;
      /** @param {import("../view/tree.js").Row} row */
      const edit = (row) =>
        row.path.startsWith("app/") &&
        !isBranch(row.value) &&
        settable.some((it) => covers(it, row.path))
          ? editButton(row)
          : null;
      const columns = [...blameColumns(blame), { head: ACTIONS, cell: edit }];
      const note = explanation(path, readable[0] === path);
      const may = { mayCompare: !diffDenial, mayRollBack: !rollbackDenial };
      content = () =>
        html`${pageActions(actions, path && historyButton(`path:${path}`))}
        ${note && html`<p class="cause">${note}</p>`} ${compared}
        ${card("Values", [
          html`<div class="tree">${tree.view(root(path, value), columns)}</div>`,
          omission ? html`<p class="dim">${omission}</p>` : null,
        ])}
        ${logged.length ? changeCard(path, log, may, query) : null}`;
      // The user may have typed or opened more meanwhile.
      shown = asked === JSON.stringify([tree.filter, [...tree.opened]]) ? newest : "";
      editor?.renewPreview();
      return delayMs;
    },
  };
}
