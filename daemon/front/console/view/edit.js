// Edits a schedule or a template in the form of the job that replaces it.

import { Refusal, readIfAllowed, readOrThrow } from "../api.js";
import { html } from "../lib/lit-html.js";
import { field } from "./field.js";
import { diff } from "./diff.js";
import { escapeInvisible, isMap } from "./json.js";
import { exactTime } from "./time.js";

/** @param {string} kind @param {string} name */
export async function findNamed(kind, name, params = {}) {
  /** @type {any[]} */
  const all = await readOrThrow(`${kind}_list`, params);
  return (
    all.find((row) => row.name === name) ??
    Promise.reject(new Refusal(`there is no ${kind} ${name}`))
  );
}

/**
 * The parameters that would make the entry again, and what a user must know before replacing it.
 * A template is too long for a URL, so the form loads it.
 * @param {string} job @param {string} name @returns {Promise<{params: any, hints: string[], entry: any}>}
 */
export async function loadEntry(job, name) {
  if (job === "template_set") {
    const entry = await readOrThrow("config_get", { path: `templates/${name}` });
    return { params: { strict: false, ...entry, name }, hints: [], entry };
  }
  const row = await findNamed("schedule", name, { details: true });
  const entry = { ...row, next: null, last: null };
  const hints = [`It belongs to ${row.user}. Whoever saves it becomes its owner.`];
  const params = Object.fromEntries(Object.entries(row).filter(([, value]) => value !== null));
  return { params, hints, entry };
}

/** @param {string} path @param {any} old @param {any} value @returns {any[]} */
function changes(path, old, value) {
  if (JSON.stringify(old) === JSON.stringify(value)) return [];
  const op = old === undefined ? "add" : value === undefined ? "remove" : "replace";
  if (!isMap(old) || !isMap(value)) return [{ op, path, old, value }];
  return Object.keys({ ...old, ...value }).flatMap((key) =>
    changes(`${path}/${key.replaceAll("~", "~0").replaceAll("/", "~1")}`, old[key], value[key]),
  );
}

/**
 * Describes a change that somebody has made since the form loaded its entry, if there is one.
 * Call it after the preview, whose plan guards against later changes.
 * @param {string} job @param {string} name @param {any} loaded
 */
export async function laterChange(job, name, loaded) {
  const path = `${job === "template_set" ? "templates" : "schedules"}/${name}`;
  const found = changes(path, loaded, (await loadEntry(job, name)).entry);
  if (!found.length) return undefined;
  const [last] = (await readIfAllowed("config_log", { path, limit: 1 })) ?? [];
  const reason = last?.reason ? `, “${escapeInvisible(last.reason)}”` : "";
  return html`<div class="notice bad" role="alert">
    <p>
      <strong>${last?.user ?? "Somebody"} has changed ${name} since you opened this form</strong>
      ${last && html`at ${exactTime(last.time)} (job ${last.job}${reason})`}. Saving would revert
      that change.
      <a href=${location.href} target="_blank">Open the new version in another tab</a>, and copy
      your input there.
    </p>
    ${diff(found)}
  </div>`;
}

/** @type {Record<string, string>} */
const FILE_FIELDS = {
  path: "absolute; an empty one removes the file from the template",
  owner: "default: as the file has it",
  group: "default: as the file has it",
  mode: "such as 0644",
};

/** The fields for the `files` of a template. */
export class FileFields {
  /** @param {Record<string, any>} files @param {() => void} draw */
  constructor(files, draw) {
    /** @type {Record<string, string>[]} */
    this.files = Object.entries(files).map(([path, file]) => ({ ...file, path }));
    if (!this.files.length) this.files.push({});
    this.draw = draw;
  }

  view() {
    /** @param {number} at @param {string} key @param {object} schema */
    const input = (at, key, schema) =>
      field({
        name: `${key}-${at + 1}`,
        label: key,
        schema,
        text: this.files[at][key],
        isRequired: false,
        isWrong: false,
      });
    const add = () => {
      this.files.push({});
      this.draw();
    };
    return html`${this.files.map(
        (_, at) =>
          html`<fieldset class="card">
            <legend>File ${at + 1}</legend>
            ${input(at, "path", { type: "string", description: FILE_FIELDS.path })}
            ${input(at, "text", { description: "a Jinja template" })}
            ${["owner", "group", "mode"].map((key) => input(at, key, { type: "string", description: FILE_FIELDS[key] }))}
          </fieldset>`,
      )}
      <p><button type="button" @click=${add}>Add a file</button></p>`;
  }

  /** @param {FormData} data */
  read(data) {
    /** @type {Record<string, object>} */
    const files = {};
    for (const [at, old] of this.files.entries()) {
      const [path, text, owner, group, mode] = ["path", "text", "owner", "group", "mode"].map(
        (key) => String(data.get(`${key}-${at + 1}`)),
      );
      if (text && !path && !old.path) throw new Refusal(`files: file ${at + 1} has no path`);
      if (path in files) throw new Refusal(`files: ${path} is there twice`);
      // A text area turns every line end into a line feed.
      const isUntouched = old.text?.replace(/\r\n?/g, "\n") === text;
      const edited = old.text?.includes("\r\n") ? text.replaceAll("\n", "\r\n") : text;
      if (path)
        files[path] = {
          ...old,
          path: undefined,
          text: isUntouched ? old.text : edited,
          owner: owner || undefined,
          group: group || undefined,
          mode: mode || undefined,
        };
    }
    return files;
  }
}
