// The names and paths that contain a text, among those that the user may list.

import { html } from "../lib/lit-html.js";
import { matching, permittedPaths, readParts } from "../values.js";
import { isMap, isSecret } from "../view/json.js";
import { listNames } from "../view/search.js";
import { descendants, preview, root } from "../view/tree.js";
import { card, filterForm, pageLink, plainPage, table } from "../view/widgets.js";
import { realPaths, unescapeKey } from "../view/words.js";

const SHOWN_MAX = 50;

/** @param {string} title @param {import("../view/widgets.js").Column[]} columns @param {unknown[]} rows */
function results(title, columns, rows) {
  const rest = html`<p class="dim">
    The first ${SHOWN_MAX} of ${rows.length}. Type more to narrow them down.
  </p>`;
  return rows.length
    ? card(title, [rows.length > SHOWN_MAX ? rest : null, table(columns, rows.slice(0, SHOWN_MAX))])
    : null;
}

/** The search brings a map without its keys. @param {import("../view/tree.js").Row} row */
const valueOf = (row) => (isMap(row.value) && !isSecret(row.value) ? null : preview(row));

/** A match does not bring everything below it along. @param {string} text */
async function findPaths(text) {
  const [readable] = await permittedPaths("", ["config_get"]);
  return descendants(root("", await readParts("", readable, matching(text)))).filter(
    ({ path, name }) =>
      name.toLowerCase().includes(text) ||
      path.toLowerCase().includes(text, path.lastIndexOf("/") + 1 - text.length),
  );
}

/** @param {import("../address.js").Route} route @returns {import("../address.js").Page} */
export function search({ query }) {
  const text = (query.text ?? "").trim();
  const form = filterForm("search", query, { text: "a part of a name or path" }, "Search");
  const page = plainPage("Search", async () => {
    if (!text) return form;
    const [all, found] = await Promise.all([listNames(), findPaths(text.toLowerCase())]);
    const names = all.filter(({ name }) => name.toLowerCase().includes(text.toLowerCase()));
    const pages = new Set(names.map(({ page }) => page));
    const rank = (/** @type {import("../view/tree.js").Row} */ row) =>
      Number(row.name.toLowerCase() !== text.toLowerCase());
    const paths = found
      .filter(({ path }) => !pages.has(path))
      .sort((a, b) => rank(a) - rank(b) || a.depth - b.depth);
    return html`${form}
      <p class="row">${pageLink("jobs", `Jobs that mention “${text}”`, { text })}</p>
      ${results(
        "Names",
        [
          { head: "Name", cell: (row) => pageLink(row.page, row.name, row.query) },
          { head: "Kind", cell: (row) => row.kind },
        ],
        names,
      )}
      ${results(
        "Paths",
        [
          {
            head: "Path",
            cell: (row) => pageLink(`config/${row.path}`, unescapeKey(realPaths(row.path))),
          },
          { head: "Value", cell: valueOf, wide: true },
        ],
        paths,
      )}
      ${names.length || paths.length ? null : html`<p class="dim">No name or path that you may list contains that.</p>`}`;
  });
  // Each load searches the whole configuration.
  return { ...page, ignoresEvents: true, load: () => page.load().then(() => 300_000) };
}
