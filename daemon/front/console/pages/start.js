// The form that starts a job. The preview is a dry run, and its plan starts exactly what was
// previewed. The URL only prefills the form, so a link cannot start a job.

import { pageUrl, navigate } from "../address.js";
import { Refusal, call, denialReason } from "../api.js";
import { html } from "../lib/lit-html.js";
import { FileFields, laterChange, loadEntry } from "../view/edit.js";
import { choices, field, parseInput, toFormInputs } from "../view/field.js";
import { toTimestamp, withZone } from "../view/time.js";
import { planView } from "../view/plan.js";
import { card, disabledButton, notice, prose } from "../view/widgets.js";

/** Optional parameters after this many fields are collapsed. */
const OPEN_FIELDS = 2;

const CONFIRM_FIELD = html`<div class="field">
  <label for="confirm">Confirm within</label
  ><input id="confirm" name="-confirm" type="number" min="1" aria-describedby="confirm-help" />
  <small id="confirm-help">seconds after which the change is reverted unless you confirm it</small>
</div>`;

/** @param {import("../address.js").Route} route @returns {import("../address.js").Page} */
export const start = (route) => new Form(route);

class Form {
  ignoresEvents = true;
  /** The job's description from `job_desc`. @type {any} */
  job;
  /** @type {Record<string, string[]>} */
  names = {};
  /** The dry run result for the form's current values. @type {any} */
  preview;
  /** @type {any} */
  error;
  /** Warnings about the values in the form. @type {string[]} */
  inputWarnings = [];
  /** @type {string[]} */
  editHints = [];
  /** @type {FileFields | undefined} */
  files;
  /** The entry as *Edit* has loaded it. @type {any} */
  entry;
  /** The notice of a colleague's change of that entry. @type {unknown} */
  conflict;
  mayNeedApproval = false;
  isDirty = false;
  denial = "";
  isBusy = false;
  /**
   * Changes only with the form, so that a retry after a lost response cannot start a second job.
   */
  requestId = crypto.randomUUID();
  sentId = "";

  /** @param {import("../address.js").Route} route */
  constructor(route) {
    this.route = route;
    this.title = route.rest;
  }

  async load() {
    const [isKnown, details] = await call("job_desc", [this.title]);
    if (!isKnown) throw new Refusal(details);
    if (!this.job) {
      const { 0: summary, 7: kind, 9: schema, 11: description } = details;
      this.denial = await denialReason(this.title);
      await this.prefill(schema.properties);
      this.job = {
        summary,
        description,
        schema,
        kind,
        previews: !this.route.query["-plan"] && (kind === "modify" || schema["x-previews"]),
      };
      this.route.draw();
      await this.checkPermission();
      for (const name of Object.keys(schema.properties)) this.names[name] = await choices(name);
    }
    return 20_000;
  }

  /** @param {any} schemas */
  async prefill(schemas) {
    const { query, draw } = this.route;
    const edited = query["-edit"] ? await loadEntry(this.title, query["-edit"]) : undefined;
    if (this.title === "schedule_add") schemas.job.enum = await call("job_list");
    if (this.title === "template_set" && !query.files)
      this.files = new FileFields(edited?.params.files ?? {}, draw);
    if (edited) Object.assign(query, toFormInputs(edited.params, schemas));
    this.editHints = edited?.hints ?? [];
    this.entry = edited?.entry;
  }

  async kwargs() {
    const data = new FormData(/** @type {HTMLFormElement} */ (document.getElementById("job-form")));
    /** @type {Record<string, unknown>} */
    const params = this.files ? { files: this.files.read(data) } : {};
    const inputWarnings = [];
    const { query } = this.route;
    for (const [name, schema] of Object.entries(this.job.schema.properties)) {
      if (Object.hasOwn(params, name)) continue;
      const [input, file] = data.getAll(name);
      const text = String(input) || (file instanceof File ? await file.text() : "");
      // Sending an untouched field would revert a colleague's change of it, such as a lock-out.
      const isUntouched = query["-shown"]?.split(",").includes(name) && text === query[name];
      // The job would keep a field that it is not given.
      if (!text && query["-edit"] && schema["x-resettable"]) params[name] = null;
      if (!text || isUntouched) continue;
      const { value, warnings } = await parseInput(name, schema, text);
      params[name] = value;
      inputWarnings.push(...warnings);
    }
    this.inputWarnings = inputWarnings;
    // *Edit* has filled in the revision of its own path, which says nothing of another.
    const { path, expect_revision } = query;
    if (params.path !== path && String(params.expect_revision) === expect_revision)
      delete params.expect_revision;
    return {
      params,
      reason: data.get("-reason") || undefined,
      confirm_within_s: Number(data.get("-confirm")) || undefined,
      not_before: toTimestamp(String(data.get("-time"))) || undefined,
    };
  }

  /**
   * Checks permission with the current parameters, because permits and the rule that users may edit
   * their own account depend on them.
   */
  async checkPermission() {
    const { params } = await this.kwargs().catch(() => ({ params: {} }));
    const open = Object.entries(params).filter(
      ([name]) => !this.job.schema.properties[name].writeOnly,
    );
    this.denial =
      (await denialReason(this.title)) &&
      (await denialReason(this.title, Object.fromEntries(open)));
    this.route.draw();
  }

  onEdit() {
    this.isDirty = true;
    [this.preview, this.requestId] = [undefined, crypto.randomUUID()];
    this.route.draw();
    this.checkPermission().catch(() => {});
  }

  /** @param {() => Promise<void>} work */
  async attempt(work) {
    if (this.isBusy) return;
    [this.isBusy, this.error] = [true, undefined];
    this.route.draw();
    await work().catch((error) => (this.error = error));
    // A plan that lacks its approval can still be applied later.
    if (this.error instanceof Refusal && this.error.data.name !== "forbidden")
      this.preview = undefined;
    this.isBusy = false;
    this.route.draw();
    document.getElementById("answer")?.scrollIntoView({ block: "nearest" });
  }

  async runPreview() {
    const requestId = this.requestId;
    const options = { dry_run: true, request_id: crypto.randomUUID(), wait_s: 20 };
    const kwargs = { ...(await this.kwargs()), not_before: undefined, ...options };
    let result;
    do result = await call("job_exec", [this.title, kwargs]);
    while (result.result_name === "UNFINISHED");
    if (result.result_code !== 0) throw new Refusal(result.result_desc);
    const { plan } = result.result_plan;
    const info = plan && (await call("job_info", [plan]).catch(() => undefined));
    this.mayNeedApproval = Boolean(info?.open_plan?.approvers);
    if (!(await this.hasConflict(kwargs)) && requestId === this.requestId) this.preview = result;
  }

  /** @param {{params: Record<string, unknown>}} kwargs */
  async hasConflict({ params }) {
    const name = this.route.query["-edit"];
    this.conflict =
      name && params.name === name && (await laterChange(this.title, name, this.entry));
    return Boolean(this.conflict);
  }

  async run() {
    const kwargs = await this.kwargs();
    // The same id again means a retry, and the change may then be this form's own.
    if (this.sentId !== this.requestId && (await this.hasConflict(kwargs))) return;
    this.sentId = this.requestId;
    const plan = this.preview?.result_plan?.plan ?? this.route.query["-plan"];
    // A cluster saves no plans until its upgrade is complete.
    const pinsRevision = !plan && !kwargs.not_before && this.job.kind === "modify";
    const base_revision = pinsRevision ? this.preview?.result_plan?.base_revision : undefined;
    const job = await call("job_start", [
      this.title,
      { ...kwargs, plan, base_revision, request_id: this.requestId },
    ]);
    this.isDirty = false;
    navigate(pageUrl(`jobs/${job}`));
  }

  /** @param {SubmitEvent} event */
  submit(event) {
    event.preventDefault();
    if (!this.denial) this.attempt(() => (this.job.previews ? this.runPreview() : this.run()));
  }

  fields() {
    const { properties, required, allOf = [], "x-order": order } = this.job.schema;
    const [{ query }, invalidField] = [this.route, this.error?.data?.field];
    /** @param {string} name */
    const renderField = (name) =>
      (name === "files" && this.files?.view()) ||
      field({
        name,
        schema: properties[name],
        text: query[name],
        names: this.names[name],
        isRequired: required.includes(name),
        isWrong: name === invalidField,
      });
    /** @type {string[]} */
    const all = order ?? Object.keys(properties);
    const withheld = all.filter((name) => query["-withheld"]?.split(",").includes(name));
    /** @type {{anyOf: {required: string[]}[]}[]} */
    const choices = allOf;
    const alternatives = choices.flatMap(({ anyOf }) => anyOf.flatMap((one) => one.required));
    const usual = ["password", "devices", "paths"];
    const open = [...required, ...alternatives, ...Object.keys(query), ...withheld, ...usual];
    const rest = all.filter(
      (name, index) => index >= OPEN_FIELDS && !open.includes(name) && !properties[name].enum,
    );
    const hint = `Not filled in, because secrets are not recorded: ${withheld.join(", ")}.`;
    return html`${withheld.length ? notice("doubtful", hint) : null}
      ${[...this.editHints, ...this.inputWarnings].map((warning) => notice("doubtful", warning))}
      ${all.filter((name) => !rest.includes(name)).map(renderField)}
      <div class="field">
        <label for="reason">Reason</label
        ><input
          id="reason"
          name="-reason"
          value=${query["-reason"] ?? ""}
          aria-describedby="reason-help"
        />
        <small id="reason-help">recorded in the history</small>
      </div>
      <details class="field" ?open=${rest.includes(invalidField)}>
        <summary>More</summary>
        <p class="dim">${prose(this.job.description)}</p>
        ${rest.map(renderField)}
        <div class="field">
          <label for="time">${withZone("Not before")}</label
          ><input id="time" name="-time" type="datetime-local" />
        </div>
        ${this.job.kind === "modify" ? CONFIRM_FIELD : null}
      </details>`;
  }

  answer() {
    if (this.conflict || !this.preview) return this.conflict || null;
    const { result_plan: plan, result_warnings: warnings = [] } = this.preview;
    return card(
      `Preview against revision ${plan.base_revision}`,
      html`${warnings.map((/** @type {string} */ text) => notice("doubtful", text))}
        ${planView(this.preview)}
        <p>
          <button class="primary" @click=${() => this.attempt(() => this.run())}>Start</button>
          ${this.mayNeedApproval ? html`<small>If it needs an approval, ask for one on the page of <a href=${pageUrl(`jobs/${plan.plan}`)} target="_blank">plan ${plan.plan}</a>.</small>` : null}
        </p>`,
    );
  }

  view() {
    if (!this.job) return html`<h1>${this.title}</h1>`;
    const label = this.job.previews ? "Preview" : "Start";
    return html`<h1>${prose(this.job.summary)} <small>${this.title}</small></h1>
      <form
        id="job-form"
        class="card"
        @input=${() => this.onEdit()}
        @submit=${(/** @type {SubmitEvent} */ event) => this.submit(event)}
      >
        ${this.fields()}
        <div class="row">
          ${
            this.denial
              ? disabledButton(label, this.denial)
              : html`<button class=${this.preview ? "" : "primary"}>${label}</button>`
          }
          ${
            this.job.kind === "act" && !this.job.previews && !this.denial
              ? html`<button type="button" @click=${() => this.attempt(() => this.runPreview())}>
                  Preview
                </button>`
              : null
          }
          <small role="status">${this.isBusy ? "Working …" : null}</small>
        </div>
      </form>
      <div id="answer" aria-live="polite">
        ${this.answer()}
        ${this.error && html`<div role="alert">${notice("bad", this.error.message)}</div>`}
      </div>`;
  }
}
