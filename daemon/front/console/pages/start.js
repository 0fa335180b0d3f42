// The form of one job: a preview where the job has one, and then exactly that.
// The address only fills the form in, so no link starts anything.

import { address, go } from "../address.js";
import { Refusal, call, whyNot } from "../api.js";
import { html } from "../lib/lit-html.js";
import { choices, field, valueOf } from "../view/field.js";
import { moment, zoned } from "../view/time.js";
import { diff, shown } from "../view/value.js";
import { card, forbidden, notice, prose } from "../view/widgets.js";

/** Optional parameters beyond the first few are folded away. */
const OPEN_FIELDS = 2;

/** @param {import("../address.js").Place} place @returns {import("../address.js").Page} */
export const start = (place) => new Form(place);

class Form {
  ignoresNews = true;
  /** `job_desc`. @type {any} */
  job;
  /** @type {Record<string, string[]>} */
  names = {};
  /** The result of the dry run of what the form holds now. @type {any} */
  preview;
  /** @type {any} */
  error;
  /** Warnings about the values in the form. @type {string[]} */
  doubts = [];
  whyNot = "";
  isBusy = false;
  /** Stays until the form changes, so a second click after a lost answer starts no second job. */
  requestId = crypto.randomUUID();

  /** @param {import("../address.js").Place} place */
  constructor(place) {
    this.place = place;
    this.title = place.rest;
  }

  async load() {
    const [isKnown, details] = await call("job_desc", [this.title]);
    if (!isKnown) throw new Refusal(details);
    if (!this.job) {
      const { 0: summary, 7: kind, 9: schema, 11: description } = details;
      this.whyNot = await whyNot(this.title);
      this.job = {
        summary,
        description,
        schema,
        previews: kind === "modify" || schema["x-previews"],
      };
      this.place.draw();
      await this.checkRight();
      for (const name of Object.keys(schema.properties)) this.names[name] = await choices(name);
    }
    return 20_000;
  }

  async kwargs() {
    const data = new FormData(/** @type {HTMLFormElement} */ (document.getElementById("job-form")));
    /** @type {Record<string, unknown>} */
    const params = {};
    const doubts = [];
    for (const [name, schema] of Object.entries(this.job.schema.properties)) {
      const [typed, file] = data.getAll(name);
      const text = String(typed) || (file instanceof File ? await file.text() : "");
      if (!text) continue;
      const { value, warnings } = await valueOf(name, schema, text);
      params[name] = value;
      doubts.push(...warnings);
    }
    this.doubts = doubts;
    return {
      params,
      reason: data.get("-reason") || undefined,
      not_before: moment(String(data.get("-time"))) || undefined,
    };
  }

  /** A permit, or the rule that users may change themselves, depends on the parameters. */
  async checkRight() {
    const { params } = await this.kwargs().catch(() => ({ params: {} }));
    const open = Object.entries(params).filter(
      ([name]) => !this.job.schema.properties[name].writeOnly,
    );
    this.whyNot =
      (await whyNot(this.title)) && (await whyNot(this.title, Object.fromEntries(open)));
    this.place.draw();
  }

  edited() {
    [this.preview, this.requestId] = [undefined, crypto.randomUUID()];
    this.place.draw();
    this.checkRight().catch(() => {});
  }

  /** @param {() => Promise<void>} work */
  async attempt(work) {
    if (this.isBusy) return;
    [this.isBusy, this.error] = [true, undefined];
    this.place.draw();
    await work().catch((error) => (this.error = error));
    if (this.error instanceof Refusal) this.preview = undefined;
    this.isBusy = false;
    this.place.draw();
    document.getElementById("answer")?.scrollIntoView({ block: "nearest" });
  }

  async look() {
    const [of, { params, reason }] = [this.requestId, await this.kwargs()];
    const kwargs = { params, reason, dry_run: true, request_id: crypto.randomUUID(), wait_s: 20 };
    let result;
    do result = await call("job_exec", [this.title, kwargs]);
    while (result.result_name === "UNFINISHED");
    if (result.result_code !== 0) throw new Refusal(result.result_desc);
    if (of === this.requestId) this.preview = result;
  }

  async run() {
    const kwargs = await this.kwargs();
    const isBound = !kwargs.not_before && !this.job.schema["x-previews"];
    const base_revision = isBound ? this.preview?.result_plan?.base_revision : undefined;
    go(
      address(
        `jobs/${await call("job_start", [
          this.title,
          { ...kwargs, base_revision, request_id: this.requestId },
        ])}`,
      ),
    );
  }

  /** @param {SubmitEvent} event */
  submit(event) {
    event.preventDefault();
    if (!this.whyNot) this.attempt(() => (this.job.previews ? this.look() : this.run()));
  }

  fields() {
    const { properties, required, "x-order": order } = this.job.schema;
    const [{ query }, wrong] = [this.place, this.error?.data?.field];
    /** @param {string} name */
    const one = (name) =>
      field({
        name,
        schema: properties[name],
        text: query[name],
        names: this.names[name],
        isRequired: required.includes(name),
        isWrong: name === wrong,
      });
    /** @type {string[]} */
    const all = order ?? Object.keys(properties);
    const withheld = all.filter((name) => query["-withheld"]?.split(",").includes(name));
    const open = [...required, ...Object.keys(query), ...withheld, "password"];
    const rest = all.filter((name, at) => at >= OPEN_FIELDS && !open.includes(name));
    const hint = `Not filled in, because the record keeps no secrets: ${withheld.join(", ")}.`;
    return html`${withheld.length ? notice("doubtful", hint) : null}
      ${this.doubts.map((doubt) => notice("doubtful", doubt))}
      ${all.filter((name) => !rest.includes(name)).map(one)}
      <div class="field">
        <label for="reason">Reason</label
        ><input id="reason" name="-reason" aria-describedby="reason-help" />
        <small id="reason-help">why you do this; the history keeps it</small>
      </div>
      <details class="field" ?open=${rest.includes(wrong)}>
        <summary>More</summary>
        <p class="dim">${prose(this.job.description)}</p>
        ${rest.map(one)}
        <div class="field">
          <label for="time">${zoned("Not before")}</label
          ><input id="time" name="-time" type="datetime-local" />
        </div>
      </details>`;
  }

  answer() {
    if (this.error) return html`<div role="alert">${notice("bad", this.error.message)}</div>`;
    if (!this.preview) return null;
    const {
      result_plan: plan,
      result_output: output,
      result_warnings: warnings = [],
    } = this.preview;
    return card(
      `Preview against revision ${plan.base_revision}`,
      html`${warnings.map((/** @type {string} */ text) => notice("doubtful", text))}
        ${output ? shown(output) : diff(plan.diff)}
        <p>
          <button class="primary" @click=${() => this.attempt(() => this.run())}>Start</button>
        </p>`,
    );
  }

  view() {
    if (!this.job) return html`<h1>${this.title}</h1>`;
    const label = this.job.previews ? "Preview" : "Start";
    return html`<h1>${this.title}</h1>
      <form
        id="job-form"
        class="card"
        @input=${() => this.edited()}
        @submit=${(/** @type {SubmitEvent} */ event) => this.submit(event)}
      >
        <h2>${prose(this.job.summary)}</h2>

        ${this.fields()}
        <div class="row">
          ${
            this.whyNot
              ? forbidden(label, this.whyNot)
              : html`<button class=${this.preview ? "" : "primary"}>${label}</button>`
          }
          <small role="status">${this.isBusy ? "Working …" : null}</small>
        </div>
      </form>
      <div id="answer" aria-live="polite">${this.answer()}</div>`;
  }
}
