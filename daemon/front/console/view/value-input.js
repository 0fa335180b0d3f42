// The input of a value below `app`, for the editor and for the form of `config_set`. The user
// chooses the type, so no text is ever read as something else.

import { Refusal, callDenial } from "../api.js";
import { html } from "../lib/lit-html.js";
import { readValue } from "../values.js";
import { diff } from "./diff.js";
import { lastChange } from "./edit.js";
import { parseInput } from "./field.js";
import { escapeInvisible, isSecret, parse, withLineEnds } from "./json.js";

const TYPES = ["text", "number", "boolean", "list or map", "secret", "null"];
const JSON_NUMBER = /^-?(0|[1-9]\d*)(\.\d+)?([eE][-+]?\d+)?$/;
const ONE_LINE_MAX = 60;

/** An exact number is an object, so the type comes from the JSON. @param {unknown} value */
function typeOf(value) {
  const json = JSON.stringify(value) ?? '""';
  if (isSecret(value)) return "secret";
  if (json === "null") return "null";
  if (/^[tf]/.test(json)) return "boolean";
  if (/^[[{]/.test(json)) return "list or map";
  return json.startsWith('"') ? "text" : "number";
}

/** @param {unknown} value */
function textOf(value) {
  if (value === undefined || value === null || isSecret(value)) return "";
  if (typeof value === "string") return value;
  const json = JSON.stringify(value);
  return json.length > ONE_LINE_MAX ? JSON.stringify(value, null, 2) : json;
}

/** @param {string} why */
const refusal = (why) => new Refusal(`value: ${why}`, { field: "value" });

export class ValueInput {
  /** The paths in the value that the daemon takes for secrets. @type {string[]} */
  suspects = [];
  /** The user's answers: the paths that only look like secrets. @type {string[]} */
  plain = [];
  /** The path for which those answers hold. */
  path = "";
  /** The secrets that an earlier call has named in a map, relative to its path. @type {string[]} */
  secrets = [];
  /** The stored value that the user has seen. @type {{path: string, value: unknown} | undefined} */
  seen;
  /** A stored value that they have not. @type {{value: unknown, user: string, when: unknown} | undefined} */
  conflict;

  /** @param {unknown} value `undefined` takes the type of whatever is stored at the path */
  constructor(value) {
    this.type = typeOf(value);
    this.text = this.opened = textOf(value);
    this.hasOwnType = value !== undefined;
  }

  /** Takes the type of the stored value, until the user has chosen one. @param {string} path */
  async follow(path) {
    if (path !== this.path) [this.path, this.plain] = [path, []];
    if (this.hasOwnType || !path.startsWith("app/") || path.endsWith("/")) return;
    const stored = (await callDenial("config_get", { path })) ? undefined : await readValue(path);
    if (path === this.path && !this.hasOwnType) this.type = typeOf(stored);
  }

  async #value() {
    const word = this.text.trim();
    switch (this.type) {
      case "null":
        return null;
      case "boolean":
        if (word !== "true" && word !== "false") throw refusal("a boolean is true or false");
        return word === "true";
      case "number":
        if (JSON_NUMBER.test(word) && Number.isFinite(Number(word))) return parse(word, true);
        throw refusal("write a number such as 42 or 0.5, or choose the type text");
      case "list or map":
        if (/^[[{]/.test(word)) return (await parseInput("value", {}, word)).value;
        throw refusal("write a list as [a, b] and a map as {key: value}, or choose the type text");
      default:
        if (this.type === "secret" && !this.text) throw refusal("type the secret");
        return withLineEnds(this.text, this.opened);
    }
  }

  /** The parameters of `config_set`, apart from the path. @param {string} path */
  async params(path) {
    const value = await this.#value();
    if (this.type === "secret") return { value, secrets: [path] };
    const plain = this.suspects.filter((it) => this.plain.includes(it));
    const named = this.type === "list or map" ? this.secrets.map((below) => path + below) : [];
    const secrets = [...named, ...this.suspects.filter((it) => !plain.includes(it))];
    return { value, ...(plain.length && { plain }), ...(secrets.length && { secrets }) };
  }

  /**
   * Makes a dry run. The daemon refuses a likely secret before it records anything, and the second
   * attempt then encrypts it.
   * @template T @param {() => Promise<T>} dryRun calls `params`
   */
  async preview(dryRun) {
    this.suspects = [];
    try {
      return await dryRun();
    } catch (error) {
      if (!(error instanceof Refusal && error.data.paths?.length)) throw error;
      this.suspects = error.data.paths;
      return dryRun();
    }
  }

  /**
   * Looks for a change since the value was opened. Call it after a dry run, whose revision or plan
   * guards against later ones.
   * @param {string} path
   */
  async hasConflict(path) {
    const value = this.seen?.path === path ? await readValue(path) : this.seen?.value;
    const isSeen = JSON.stringify(value) === JSON.stringify(this.seen?.value);
    this.conflict = isSeen ? undefined : { value, ...(await lastChange(path)) };
    return !isSeen;
  }

  /** @param {string} label @param {() => void} proceed runs once the user has accepted the change */
  conflictView(label, proceed) {
    const { seen, conflict } = this;
    if (!seen || !conflict) return null;
    const { value, user, when } = conflict;
    const op = value === undefined ? "remove" : seen.value === undefined ? "add" : "replace";
    const accept = () => {
      [this.seen, this.conflict] = [{ ...seen, value }, undefined];
      proceed();
    };
    return html`<div class="notice bad" role="alert">
      <p>
        <strong>${user} has ${op === "remove" ? "deleted" : "changed"} it meanwhile</strong>${when}.
      </p>
      ${diff([{ op, path: seen.path, old: seen.value, value }])}
      <p><button type="button" @click=${accept}>${label}</button></p>
    </div>`;
  }

  #suspectsView() {
    if (!this.suspects.length || this.type === "secret") return null;
    const isPlain = this.suspects.every((it) => this.plain.includes(it));
    const named = this.suspects.filter((it) => isPlain || !this.plain.includes(it));
    /** @param {Event} event */
    const answer = ({ target }) =>
      (this.plain = /** @type {HTMLInputElement} */ (target).checked ? this.suspects : []);
    return html`<div class="notice doubtful field">
      <p>
        This looks like a secret, and ${isPlain ? "the history keeps it in clear" : "is encrypted"}:
        <code>${escapeInvisible(named.join(", "))}</code>
      </p>
      <label class="check">
        <input type="checkbox" .checked=${isPlain} @input=${answer} /> It is no secret
      </label>
    </div>`;
  }

  /** Its `input` events go on to the form. @param {boolean} isWrong */
  view(isWrong) {
    /** @param {Event} event */
    const typed = ({ target }) => /** @type {HTMLInputElement} */ (target).value;
    const setText = (/** @type {Event} */ event) => (this.text = typed(event));
    /** @param {Event} event */
    const setType = (event) => ([this.type, this.hasOwnType] = [typed(event), true]);
    return html`<div class="field value-input">
        <label for="field-value">Value</label>
        <select name="-type" aria-label="Type" @input=${setType}>
          ${TYPES.map((type) => html`<option .selected=${type === this.type}>${type}</option>`)}
        </select>
        <textarea
          id="field-value"
          name="value"
          class=${this.type === "secret" ? "masked" : ""}
          spellcheck="false"
          autocomplete="off"
          autocapitalize="none"
          aria-invalid=${isWrong}
          ?disabled=${this.type === "null"}
          .defaultValue=${this.text}
          @input=${setText}
        ></textarea>
      </div>
      ${this.#suspectsView()}`;
  }
}
