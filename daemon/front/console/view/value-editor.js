// Edits one value, in a panel that stays while the rows above it come and go. The diff comes from a
// dry run without a record, so the history keeps nothing that the user has only typed.

import { navigate, pageUrl } from "../address.js";
import { read, run } from "../api.js";
import { html } from "../lib/lit-html.js";
import { diff } from "./diff.js";
import { escapeInvisible } from "./json.js";
import { askForApproval } from "./plan.js";
import { handOver } from "./prefill.js";
import { ValueInput } from "./value-input.js";
import { notice } from "./widgets.js";

/** The pause in typing after which the diff is renewed. */
const PAUSE_MS = 250;

export class ValueEditor {
  /** The dry run of the present input. @type {any} */
  preview;
  /** @type {any} */
  error;
  /** The group that must approve this change. @type {string | undefined} */
  approvers;
  isBusy = false;
  isDirty = false;
  reason = "";
  /** Counts the edits, so that a late answer does not pass for that of newer input. */
  edits = 0;
  /** The call whose answer may be lost. Its repetition starts no second job. @type {any} */
  sent;

  /** @param {{path: string, value: unknown}} seen @param {() => void} draw @param {() => void} close */
  constructor({ path, value }, draw, close) {
    this.path = path;
    this.draw = draw;
    this.close = close;
    this.input = new ValueInput(value);
    this.input.seen = { path, value };
  }

  /** Returns the call, which fails if the value changes after this dry run. */
  async dryRun() {
    const { path, input } = this;
    let params = {};
    const result = await input.preview(async () => {
      params = { path, ...(await input.params(path)) };
      return run("config_set", { params, dry_run: true, volatile: true, request_id: undefined });
    });
    await input.hasConflict(path);
    return { result, kwargs: { params, base_revision: result.result_plan.base_revision } };
  }

  /** Also call it when the configuration has changed. */
  async renewPreview() {
    if (!this.edits || this.isBusy) return;
    const { edits, preview: shown } = this;
    try {
      const check = read("right_check", { job: "config_set", params: { path: this.path } });
      const [{ result }, { approvers }] = await Promise.all([this.dryRun(), check]);
      if (edits === this.edits) [this.preview, this.approvers] = [result, approvers];
    } catch (error) {
      if (edits === this.edits) this.error = error;
    }
    this.draw();
    // A long diff begins with the old lines.
    if (!shown && !this.input.conflict)
      document.querySelector(".editor ins.line")?.scrollIntoView({ block: "center" });
  }

  /** @param {Event} event */
  onInput = ({ target }) => {
    const { name, value } = /** @type {HTMLInputElement} */ (target);
    [this.isDirty, this.sent] = [true, undefined];
    if (name === "-reason") return void (this.reason = value);
    [this.preview, this.error] = [undefined, undefined];
    this.edits++;
    clearTimeout(this.timer);
    this.timer = setTimeout(() => this.renewPreview(), PAUSE_MS);
    this.draw();
  };

  async send() {
    const { edits } = this;
    if (!this.sent) {
      const { kwargs } = await this.dryRun();
      if (this.input.conflict) return;
      this.sent = { ...kwargs, reason: this.reason || undefined, request_id: crypto.randomUUID() };
    }
    const { sent } = this;
    const planned = await run("config_set", { ...sent, dry_run: Boolean(this.approvers) });
    if (this.approvers) await askForApproval(planned.result_jobid);
    if (edits !== this.edits && !this.approvers) {
      // What was sent may have secrets in clear, and a conflict would show them.
      const saved = { path: this.path, revision: planned.result_revision ?? undefined };
      this.input.seen = { path: this.path, value: await read("config_get", saved) };
      this.sent = undefined;
      throw new Error("The earlier input is saved, but not what you have typed since.");
    }
    this.close();
    if (this.approvers) navigate(pageUrl(`jobs/${planned.result_jobid}`));
  }

  save = async () => {
    if (this.isBusy) return;
    [this.isBusy, this.error] = [true, undefined];
    this.draw();
    await this.send().catch((error) => {
      this.error = error;
      if (error.data) this.sent = undefined;
    });
    this.isBusy = false;
    // A change has come between the last dry run and the job.
    if (this.error?.data?.name === "conflict" || !this.preview) await this.renewPreview();
    this.draw();
  };

  /** @param {SubmitEvent} event */
  submit = (event) => {
    event.preventDefault();
    this.save();
  };

  /** Whether the user lets the input go. */
  mayClose = () => !this.isDirty || confirm("Close the editor? Your input is lost.");

  /** The general form, which can defer a change and make it revert. */
  openForm = () => {
    const url = pageUrl("start/config_set", { path: this.path });
    handOver({ url, value: this.input, reason: this.reason });
    this.close();
    navigate(url);
  };

  view() {
    const { input, preview, error } = this;
    const changes = input.conflict ? undefined : preview?.result_plan.diff;
    /** @param {KeyboardEvent} event */
    const escape = ({ key }) => key === "Escape" && this.mayClose() && this.close();
    return html`<form
      class="editor"
      aria-label="Edit ${this.path}"
      @submit=${this.submit}
      @input=${this.onInput}
      @keydown=${escape}
    >
      <h2><code>${escapeInvisible(this.path)}</code></h2>
      <div class="fields">
        ${input.view(error?.data?.field === "value")}
        <div class="field">
          <label for="edit-reason">Reason</label><input id="edit-reason" name="-reason" />
        </div>
      </div>
      <div class="answer" aria-live="polite" tabindex="0">
        ${input.conflictView(this.approvers ? "Ask to replace it" : "Save over it", this.save)}
        ${preview?.result_warnings?.map((/** @type {string} */ text) => notice("doubtful", text))}
        ${changes && diff(changes)}
        ${error && !input.conflict ? html`<div role="alert">${notice("bad", error.message)}</div>` : null}
      </div>
      <div class="row">
        <button class="primary" ?disabled=${!changes?.length || this.isBusy}>
          ${this.approvers ? "Ask for an approval" : "Save"}
        </button>
        <button type="button" @click=${this.close}>Cancel</button>
        <button type="button" @click=${this.openForm}>More options</button>
      </div>
    </form>`;
  }
}
