// Edits one value below its row of the tree. The diff comes from a dry run without a record, so the
// history keeps nothing that the user has only typed.

import { pageUrl } from "../address.js";
import { Refusal, call } from "../api.js";
import { html } from "../lib/lit-html.js";
import { diff } from "./diff.js";
import { parseInput, toFormInputs } from "./field.js";
import { escapeInvisible, isSecret } from "./json.js";
import { notice } from "./widgets.js";

/** The pause in typing after which the diff is renewed. */
const PAUSE_MS = 250;

export class ValueEditor {
  /** The dry run of the present text. @type {any} */
  preview;
  /** @type {string[]} */
  warnings = [];
  /** @type {any} */
  error;
  isBusy = false;
  reason = "";
  /** Changes only with the input, so that a retry after a lost response starts no second job. */
  requestId = crypto.randomUUID();

  /**
   * @param {{path: string, value: unknown, revision: number | undefined}} edited
   * @param {() => void} draw
   * @param {() => void} close
   */
  constructor({ path, value, revision }, draw, close) {
    this.path = path;
    this.revision = revision;
    this.draw = draw;
    this.close = close;
    this.isSecret = isSecret(value);
    /** @type {string} */
    this.original = toFormInputs({ value }).value ?? "";
    this.text = this.original;
  }

  /** @param {Record<string, unknown>} options */
  async run(options) {
    const { value, warnings } = await parseInput("value", {}, this.text);
    const params = { path: this.path, value, expect_revision: this.revision };
    let result;
    do result = await call("job_exec", ["config_set", { params, wait_s: 20, ...options }]);
    while (result.result_name === "UNFINISHED");
    if (result.result_code !== 0) throw new Refusal(result.result_desc);
    return { result, warnings: [...warnings, ...(result.result_warnings ?? [])] };
  }

  async renewPreview() {
    const text = this.text;
    const ended = await this.run({ dry_run: true, volatile: true }).catch((error) => ({ error }));
    if (text !== this.text) return;
    if ("error" in ended) this.error = ended.error;
    else [this.preview, this.warnings] = [ended.result, ended.warnings];
    this.draw();
    // The diff has pushed the button down.
    document.querySelector(".editor")?.scrollIntoView({ block: "nearest" });
  }

  /** @param {Event} event */
  setText = (event) => {
    this.text = /** @type {HTMLTextAreaElement} */ (event.target).value;
    [this.preview, this.error, this.warnings] = [undefined, undefined, []];
    this.requestId = crypto.randomUUID();
    clearTimeout(this.timer);
    // An empty field is more often a value that is being replaced than a wish for null.
    if (this.text) this.timer = setTimeout(() => this.renewPreview(), PAUSE_MS);
    this.draw();
  };

  /** @param {Event} event */
  setReason = (event) => {
    this.reason = /** @type {HTMLInputElement} */ (event.target).value;
    this.requestId = crypto.randomUUID();
  };

  /** @param {SubmitEvent} event */
  save = async (event) => {
    event.preventDefault();
    if (this.isBusy || !this.preview) return;
    [this.isBusy, this.error] = [true, undefined];
    this.draw();
    const options = { reason: this.reason || undefined, request_id: this.requestId };
    await this.run(options).then(this.close, (error) => (this.error = error));
    this.isBusy = false;
    this.draw();
  };

  /** The general form, which can defer a change, make it revert, and ask for an approval. */
  moreOptions() {
    const value = this.isSecret ? { "-withheld": "value" } : { value: this.text };
    const inputs = { path: this.path, expect_revision: this.revision, "-reason": this.reason };
    return pageUrl("start/config_set", { ...inputs, ...value });
  }

  view() {
    const changes = this.preview?.result_plan.diff;
    return html`<form
      class="editor"
      aria-label="Edit ${this.path}"
      @submit=${this.save}
      @keydown=${(/** @type {KeyboardEvent} */ event) => event.key === "Escape" && this.close()}
    >
      <div class="field">
        <label for="edited-value"><code>${escapeInvisible(this.path)}</code></label>
        <textarea
          id="edited-value"
          name="value"
          rows=${this.original.length > 60 ? 6 : 1}
          spellcheck="false"
          placeholder=${this.isSecret ? "a new secret" : ""}
          .defaultValue=${this.text}
          @input=${this.setText}
        ></textarea>
      </div>
      <div class="field">
        <label for="edit-reason">Reason</label>
        <input id="edit-reason" name="-reason" @input=${this.setReason} />
      </div>
      <div aria-live="polite">
        ${this.warnings.map((text) => notice("doubtful", text))} ${changes && diff(changes)}
        ${this.error && html`<div role="alert">${notice("bad", this.error.message)}</div>`}
      </div>
      <div class="row">
        <button class="primary" ?disabled=${!changes?.length || this.isBusy}>Save</button>
        <a href=${this.moreOptions()}>Approval, timing and other options</a>
      </div>
    </form>`;
  }
}
