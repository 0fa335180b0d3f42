// One parameter in a form, by its JSON Schema.

import { Refusal, readIfAllowed } from "../api.js";
import { html, nothing } from "../lib/lit-html.js";
import { fromTyped, isMap, toTyped } from "./json.js";
import { prose } from "./widgets.js";

/**
 * The section of the configuration that has the names for a parameter.
 * @type {Record<string, string>}
 */
const SECTIONS = {
  username: "users",
  group: "groups",
  groupname: "groups",
  nid: "nodes",
  nids: "nodes",
  nodes: "nodes",
  device: "devices",
  devices: "devices",
  profile: "profiles",
  program: "programs",
  credential: "credentials",
  vcenter: "vcenters",
  image: "firmware/images",
  snapshot: "firmware/snapshots",
};

/** The names that a parameter may take, as far as the user may list them. @param {string} name */
export async function choices(name) {
  const entries =
    SECTIONS[name] &&
    (await readIfAllowed("config_get", { path: SECTIONS[name] }).catch(() => null));
  return Object.keys(entries ?? {}).slice(0, 2000);
}

/** The value of what was typed. @param {string} name @param {any} schema @param {string} text */
export function valueOf(name, schema, text) {
  const value = fromTyped(text);
  if (schema.type === "string") return text;
  if (schema.items) return Array.isArray(value) ? value : text.replace(/\n$/, "").split("\n");
  if (value === text && /^\s*[[{]/.test(text)) {
    throw new Refusal(`${name} is no JSON. Write {"key": "value"}, or put a text in quotes.`, {
      field: name,
    });
  }
  return value;
}

/**
 * What to type for each parameter. A record has only a mark of a secret: `-withheld` names those.
 * @param {Record<string, any>} params
 * @param {any} [schemas]
 */
export function typed(params, schemas = {}) {
  const withheld = Object.keys(params).filter(
    (name) => isMap(params[name]) && Object.keys(params[name]).join() === "secret",
  );
  const open = Object.entries(params)
    .filter(([name]) => !withheld.includes(name))
    .map(([name, value]) => [name, schemas[name]?.type === "string" ? value : toTyped(value)]);
  return { ...Object.fromEntries(open), "-withheld": withheld.join() };
}

/**
 * A secret is never taken from the address. A password field has no lines, so a key comes as a
 *   file.
 * @param {{name: string, schema: any, text?: string, isRequired: boolean, isWrong: boolean,
 *   names?: string[]}} about
 */
export function field({ name, schema, text = "", isRequired, isWrong, names = [] }) {
  const [id, help] = [`field-${name}`, `help-${name}`];
  const hasLines =
    !SECTIONS[name] &&
    (schema.contentMediaType || [undefined, "array", "object"].includes(schema.type));
  let control;
  if (schema.type === "boolean") {
    control = html`<select id=${id} name=${name} aria-describedby=${help}>
      ${["", "true", "false"].map(
        (one) => html`<option value=${one} ?selected=${one === text}>${one || "default"}</option>`,
      )}
    </select>`;
  } else if (hasLines && !schema.writeOnly) {
    control = html`<textarea
      id=${id}
      name=${name}
      spellcheck="false"
      aria-describedby=${help}
      aria-invalid=${isWrong}
      ?required=${isRequired}
      .defaultValue=${text}
    ></textarea>`;
  } else {
    control = html`<input
        id=${id}
        name=${name}
        type=${schema.writeOnly ? "password" : "text"}
        autocomplete=${schema.writeOnly ? "new-password" : "off"}
        spellcheck="false"
        aria-describedby=${help}
        aria-invalid=${isWrong}
        list=${names.length ? `names-${name}` : nothing}
        value=${schema.writeOnly ? "" : text}
      />
      <datalist id="names-${name}">
        ${names.map((one) => html`<option value=${one}></option>`)}
      </datalist>
      ${
        schema.contentMediaType
          ? html`<input type="file" name=${name} aria-label="A file as ${name}" />`
          : null
      }`;
  }
  const form =
    schema.type === "object" ? " (JSON)" : schema.items && hasLines ? " (one in each line)" : "";
  return html`<div class="field">
    <label for=${id}>${name}</label> ${isRequired ? html`<small>required</small>` : null} ${control}
    <small id=${help}>${prose(schema.description)}${form}</small>
  </div>`;
}
