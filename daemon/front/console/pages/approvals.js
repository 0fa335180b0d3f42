// The open requests for an approval. A decision is made on the plan's page, which has the diff.

import { pageUrl } from "../address.js";
import { readOrThrow } from "../api.js";
import { html } from "../lib/lit-html.js";
import { escapeInvisible } from "../view/json.js";
import { time, withZone } from "../view/time.js";
import { ACTIONS, badge, card, jobLink, plainPage, table, unbroken } from "../view/widgets.js";

/** @type {import("../view/widgets.js").Column[]} */
const COLUMNS = [
  { head: "Plan", cell: (row) => jobLink(row.plan) },
  { head: "User", cell: (row) => row.user, wide: true },
  { head: "Job", cell: (row) => html`<code>${unbroken(row.name)}</code>` },
  { head: "Reason", cell: (row) => escapeInvisible(row.reason ?? ""), wide: true },
  {
    head: "State",
    cell: ({ approved_by, stale }) => {
      if (stale) return badge("stale", "bad");
      if (approved_by) return badge(`approved by ${approved_by}`, "good");
      return badge("waiting", "doubtful");
    },
  },
  { head: withZone("Expires"), cell: (row) => row.expires && time(row.expires), wide: true },
  {
    head: ACTIONS,
    cell: (row) => html`<a class="button" href=${pageUrl(`jobs/${row.plan}`)}>Review</a>`,
    wide: true,
  },
];

export const approvals = () =>
  plainPage("Approvals", async () =>
    card("", table(COLUMNS, await readOrThrow("approval_list"), "No request is open.")),
  );
