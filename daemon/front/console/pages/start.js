// The form that starts a job. The preview is a dry run, and its plan starts exactly what was
// previewed. The URL only prefills the form, so a link cannot start a job.

import { pageUrl, navigate } from "../address.js";
import { Refusal, call, callDenial, denialReason, run } from "../api.js";
import { html } from "../lib/lit-html.js";
import { laterChange } from "../view/edit.js";
import { choices, field, fileText, parseInput, toFormInputs } from "../view/field.js";
import { isSecret } from "../view/json.js";
import { planView } from "../view/plan.js";
import { loadSource, takeDraft } from "../view/prefill.js";
import { FileFields } from "../view/template-files.js";
import { toTimestamp, withZone } from "../view/time.js";
import { ValueInput } from "../view/value-input.js";
import { card, disabledButton, jobLink, notice, pageLink, prose } from "../view/widgets.js";

/** Optional parameters after this many fields are collapsed. */
const OPEN_FIELDS = 2;

/** Optional parameters that most calls have. */
const USUAL_FIELDS = ["password", "devices", "paths", "for_s", "batch"];
/** The parameters that the form sets itself. @type {Record<string, string[]>} */
const OWN_FIELDS = {
  config_set: ["secrets", "plain", "recheck", "as_text"],
  firmware_update: ["unseen"],
};

const CONFIRM_FIELD = html`<div class="field">
  <label for="confirm">Confirm within</label
  ><input id="confirm" name="-confirm" aria-describedby="confirm-help" />
  <small id="confirm-help"
    >a time such as 5m, after which the change is reverted unless you confirm it</small
  >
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
  /** @type {FileFields | undefined} */
  files;
  /** @type {ValueInput | undefined} */
  value;
  /** What the form has opened with. @type {import("../view/edit.js").Edit} */
  source = { params: {} };
  /** The parameters that the previewed plan does not keep. @type {string[]} */
  planSecrets = [];
  /** The notice of a colleague's change of the edited entry. @type {unknown} */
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
    this.draft = takeDraft();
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
    const source = (this.source = await loadSource(this.title, query));
    const given = Object.entries(source.params).filter(
      ([name, it]) => name in schemas && it !== undefined,
    );
    if (given.length) Object.assign(query, toFormInputs(Object.fromEntries(given), schemas));
    query["-reason"] ??= this.draft?.reason ?? source.reason ?? "";
    if (this.title === "schedule_add") schemas.job.enum = await call("job_list");
    if (this.title === "template_set" && (query["-edit"] || !query.files))
      this.files = new FileFields(source.params.files ?? {}, draw);
    if (this.title === "config_set") this.value = this.draft?.value ?? (await this.newValueInput());
    this.isDirty = Boolean(this.draft && this.value?.text !== this.value?.opened);
  }

  async newValueInput() {
    const { query } = this.route;
    const { value, plain, secrets } = this.source.params;
    const linked =
      value === undefined && query.value && (await parseInput("value", {}, query.value));
    const input = new ValueInput(linked ? linked.value : value);
    // A record hides a whole map that has one secret.
    if (isSecret(value) && secrets && !secrets.includes(query.path)) {
      input.type = "list or map";
      input.secrets = secrets.map((/** @type {string} */ it) => it.slice(query.path.length));
    }
    [input.path, input.plain] = [query.path, plain ?? []];
    return input;
  }

  /** The parameters that have a field. A plan needs only its secrets again. @returns {string[]} */
  fieldNames() {
    const { properties, "x-order": order = Object.keys(properties) } = this.job.schema;
    const hidden = [...(OWN_FIELDS[this.title] ?? []), ...(this.source.hidden ?? [])];
    if (!this.route.query["-plan"])
      return order.filter((/** @type {string} */ name) => !hidden.includes(name));
    return order.filter((/** @type {string} */ name) => isSecret(this.source.params[name]));
  }

  /** @param {FormData} data */
  async readFields(data) {
    const [{ query }, { key, change }] = [this.route, this.source];
    /** @type {Record<string, any>} */
    const params = {};
    const inputWarnings = [];
    for (const name of this.fieldNames()) {
      if (name === "files" && this.files) params.files = this.files.read(data);
      if (name in params || (name === "value" && this.value)) continue;
      const schema = this.job.schema.properties[name];
      const [input, file] = data.getAll(name);
      const text = String(input) || (file instanceof File ? await fileText(name, file) : "");
      const isChange = change && name !== key;
      // Sending an untouched field would revert a colleague's change of it, such as a lock-out.
      if (isChange && text === (query[name] ?? "").replace(/\r\n?/g, "\n")) continue;
      const { value, warnings = [] } = text
        ? await parseInput(name, schema, text)
        : { value: undefined };
      inputWarnings.push(...warnings);
      if (isChange) Object.assign(params, change(name, value, params));
      else if (text) params[name] = value;
      // The job would keep a field that it is not given.
      else if (query["-edit"] && schema["x-resettable"]) params[name] = null;
    }
    this.inputWarnings = inputWarnings;
    return params;
  }

  formData = () =>
    new FormData(/** @type {HTMLFormElement} */ (document.getElementById("job-form")));

  async kwargs() {
    const data = this.formData();
    const params = await this.readFields(data);
    const path = String(params.path ?? this.route.query.path ?? "").replace(/\/$/, "");
    await this.value?.follow(path);
    Object.assign(params, await this.value?.params(path));
    // Only a call that would also apply its plan takes a batch. A dry run applies nothing.
    if (this.title === "firmware_update" && !params.plan && !this.route.query["-plan"])
      params.unseen = true;
    const within = String(data.get("-confirm") ?? "");
    return {
      params,
      reason: data.get("-reason") || undefined,
      confirm_within_s: within
        ? (await parseInput("confirm_within_s", {}, within)).value
        : undefined,
      not_before: toTimestamp(String(data.get("-time"))) || undefined,
    };
  }

  /**
   * Checks permission with the current parameters, because permits and the rule that users may edit
   * their own account depend on them.
   */
  async checkPermission() {
    const edit = this.requestId;
    const typed = await this.readFields(this.formData()).catch(() => ({}));
    /** @type {Record<string, any>} */
    const params = { ...(this.route.query["-plan"] ? this.source.params : {}), ...typed };
    const { properties } = this.job.schema;
    const open = Object.entries(params).filter(([name]) => !properties[name]?.writeOnly);
    const denial = await callDenial(this.title, Object.fromEntries(open));
    await this.value?.follow(String(params.path ?? "")).catch(() => {});
    if (edit === this.requestId) this.denial = denial;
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
    /** @type {Record<string, unknown>} */
    let params = {};
    const dryRun = async () => {
      const kwargs = await this.kwargs();
      params = kwargs.params;
      return run(this.title, { ...kwargs, not_before: undefined, dry_run: true });
    };
    const result = await (this.value ? this.value.preview(dryRun) : dryRun());
    const info = await call("job_info", [result.result_jobid]);
    this.planSecrets = Object.keys(params).filter((name) => isSecret(info.parameters[name]));
    this.mayNeedApproval = Boolean(info.open_plan?.approvers);
    if (!(await this.hasConflict({ params })) && requestId === this.requestId)
      this.preview = result;
  }

  /** @param {{params: Record<string, unknown>}} kwargs */
  async hasConflict({ params }) {
    const [name, { entry }] = [this.route.query["-edit"], this.source];
    this.conflict = entry && params.name === name && (await laterChange(this.title, name, entry));
    return Boolean(this.conflict) || Boolean(await this.value?.hasConflict(String(params.path)));
  }

  async run() {
    const { requestId } = this;
    const kwargs = await this.kwargs();
    // The same id again means a retry, and the change may then be this form's own.
    if (this.sentId !== this.requestId && (await this.hasConflict(kwargs))) return;
    if (requestId !== this.requestId)
      throw new Error("The form has changed, so nothing was started.");
    this.sentId = requestId;
    const plan = this.preview?.result_jobid ?? this.route.query["-plan"];
    // The plan has all other parameters.
    const again = this.preview ? this.planSecrets : this.fieldNames();
    const secrets = Object.fromEntries(again.map((name) => [name, kwargs.params[name]]));
    const job = await call("job_start", [
      this.title,
      { ...kwargs, params: plan ? secrets : kwargs.params, plan, request_id: this.requestId },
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
    const { properties, required, allOf = [] } = this.job.schema;
    const [{ query }, invalidField] = [this.route, this.error?.data?.field];
    /** @param {string} name */
    const renderField = (name) =>
      (name === "files" && this.files?.view()) ||
      (name === "value" && this.value?.view(name === invalidField)) ||
      field({
        name,
        schema: properties[name],
        text: query[name],
        names: this.names[name],
        isRequired: required.includes(name),
        isWrong: name === invalidField,
        isFixed: name === this.source.key,
        // A text would not keep a file's bytes.
        takesFile: this.title !== "file_put",
      });
    const all = this.fieldNames();
    const withheld = all.filter((name) => query["-withheld"]?.split(",").includes(name));
    /** @type {{anyOf: {required: string[]}[]}[]} */
    const choices = allOf;
    const alternatives = choices.flatMap(({ anyOf }) => anyOf.flatMap((one) => one.required));
    const open = [
      ...required,
      ...alternatives,
      ...Object.keys(query),
      ...withheld,
      ...USUAL_FIELDS,
    ];
    const rest = all.filter(
      (name, index) => index >= OPEN_FIELDS && !open.includes(name) && !properties[name].enum,
    );
    const hint = `Not filled in, because secrets are not recorded: ${withheld.join(", ")}.`;
    const plan = query["-plan"];
    return html`${plan && html`<p>This applies the plan ${jobLink(plan)}.</p>`}
      ${this.title === "file_put" ? html`<p>To upload a file, open its bucket in ${pageLink("files", "Files")}.</p>` : null}
      ${withheld.length ? notice("doubtful", hint) : null}
      ${[...(this.source.hints ?? []), ...this.inputWarnings].map((warning) => notice("doubtful", warning))}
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
    const again = () => this.attempt(() => this.runPreview());
    const conflict = this.conflict || this.value?.conflictView("Replace it", again);
    if (conflict || !this.preview) return conflict || null;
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
            this.job.kind === "act" &&
            !this.job.previews &&
            !this.denial &&
            !this.route.query["-plan"]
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
