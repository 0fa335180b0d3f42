// A saved plan: what it would do, and the buttons that approve and apply it.

import { navigate, pageUrl } from "../address.js";
import { Refusal, call, readIfAllowed } from "../api.js";
import { html } from "../lib/lit-html.js";
import { session } from "../session.js";
import { diff, renderedDiff } from "./diff.js";
import { isSecret } from "./json.js";
import { isByNode } from "./node-steps.js";
import { renderValue } from "./value.js";
import { definitionList, notice } from "./widgets.js";
import { nodeNames } from "./words.js";

/** @param {any} targets */
const targetList = ({ nodes, devices, uses }) =>
  definitionList({
    Nodes: nodeNames(nodes) || null,
    Devices: devices.join(", ") || null,
    Uses: Object.keys(uses).join(", ") || null,
  });

/** @param {any} result of a dry run */
export function planView({ result_plan: plan, result_output: output }) {
  const isRollout = isByNode(output) && Object.values(output).some((node) => "diff" in node);
  return [
    plan.targets ? targetList(plan.targets) : plan.diff.length || !output ? diff(plan.diff) : null,
    isRollout ? renderedDiff(output) : renderValue(output),
    renderedDiff(plan.rollout),
    plan.confirm_within_s
      ? html`<p>It is reverted unless it is confirmed within ${plan.confirm_within_s} s.</p>`
      : null,
  ];
}

/** @param {any} info */
const withheld = (info) =>
  Object.keys(info.parameters).filter((name) => isSecret(info.parameters[name]));

export class PlanButtons {
  /** The outcome of the last click. @type {unknown} */
  #message;
  /** A second click after a lost answer must not start a second job. */
  #requestId = crypto.randomUUID();

  /** @param {() => void} refresh */
  constructor(refresh) {
    this.refresh = refresh;
  }

  /** @param {any} info */
  async #approve({ job: plan, user }) {
    const result = await call("job_exec", [
      "approval_grant",
      { params: { plan }, request_id: crypto.randomUUID() },
    ]);
    if (result.result_code !== 0) throw new Refusal(result.result_desc);
    this.#message = notice(
      "good",
      `Approved by ${result.result_output.approved_by}. ${user} can now apply it.`,
    );
  }

  /** @param {any} info */
  async #apply({ name, job: plan, reason }) {
    navigate(
      pageUrl(
        `jobs/${await call("job_start", [name, { plan, reason, request_id: this.#requestId }])}`,
      ),
    );
  }

  /** @param {string} text @param {() => Promise<void>} work */
  #button(text, work) {
    const click = () =>
      work()
        .catch((error) => (this.#message = notice("bad", error.message)))
        .then(this.refresh);
    return html`<button class="primary" @click=${click}>${text}</button>`;
  }

  /** @param {any} info @param {object} inputs the plan's parameters for a form */
  async button(info, inputs) {
    if (info.mode !== "dry_run" || info.result.result_plan?.plan !== info.job) return null;
    if (info.user !== session()?.user) {
      const settings = await readIfAllowed("settings_list");
      return settings && !settings.approvals?.group.value
        ? null
        : this.#button("Approve", () => this.#approve(info));
    }
    const form = pageUrl(`start/${info.name}`, {
      ...inputs,
      "-plan": info.job,
      "-reason": info.reason,
    });
    return withheld(info).length
      ? html`<a class="button primary" href=${form}>Apply</a>`
      : this.#button("Apply", () => this.#apply(info));
  }

  /** @param {any} info */
  notices(info) {
    const unseen = info.mode === "dry_run" && info.user !== session()?.user ? withheld(info) : [];
    return html`<div aria-live="polite">${this.#message}</div>
      ${unseen.map((name) => notice("doubtful", `\`${name}\` is withheld, so you cannot review it.`))}`;
  }
}
