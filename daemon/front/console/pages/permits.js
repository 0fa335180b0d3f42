// The permits page: each permit with its holder, its jobs and its end.

import { readOrThrow, denialReason } from "../api.js";
import { html } from "../lib/lit-html.js";
import { time, withZone } from "../view/time.js";
import { ACTIONS, jobButton, card, table } from "../view/widgets.js";

/** @param {any[]} all @param {string} denial */
const permitTable = (all, denial) =>
  table(
    [
      { head: "Permit", cell: (row) => row.permit, wide: true },
      { head: "To", cell: (row) => row.to },
      {
        head: "May",
        cell: (row) =>
          html`${row.may.join(", ")} <small>on</small> ${(row.paths ?? row.devices).join(", ")}
            ${row.reveal ? html`<small>with secrets</small>` : null}`,
      },
      { head: withZone("Until"), cell: (row) => time(row.until) ?? "no expiry", wide: true },
      { head: "Uses left", cell: (row) => row.uses ?? "any", wide: true },
      { head: "By", cell: (row) => row.by, wide: true },
      {
        head: ACTIONS,
        cell: ({ permit }) => jobButton("Revoke", "permit_revoke", { permit }, denial),
      },
    ],
    all,
    "No permits. A permit lets a user run specific jobs on specific devices or paths.",
  );

/** @returns {import("../address.js").Page} */
export function permits() {
  /** @type {unknown} */
  let content;
  return {
    title: "Permits",
    view: () =>
      html`<h1>Permits</h1>
        ${content}`,
    async load() {
      const [all, issue, revoke] = await Promise.all([
        readOrThrow("permit_list"),
        denialReason("permit_issue"),
        denialReason("permit_revoke"),
      ]);
      content = html`<div class="row">
          ${jobButton("Issue a permit", "permit_issue", {}, issue)}
        </div>
        ${card("", permitTable(all, revoke))}`;
      return 20_000;
    },
  };
}
