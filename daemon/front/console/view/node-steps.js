// The turns of a job that runs on nodes: each node with its steps, result and output.

import { readIfAllowed } from "../api.js";
import { html } from "../lib/lit-html.js";
import { escapeInvisible } from "./json.js";
import { Output } from "./output.js";
import { spanOf, turnList } from "./turns.js";
import { renderValue } from "./value.js";
import { pageLink } from "./widgets.js";
import { nodeName } from "./words.js";

/** The members of a node's result that its row shows in its own way. */
const SHOWN = [
  "result",
  "error",
  "diff",
  "output",
  "output_bytes",
  "status",
  "truncated",
  "evidence",
];
/** With more outputs than this, only those of running and failed commands begin unfolded. */
const UNFOLDED_MAX = 3;

/** @param {any} output */
export const isByNode = (output) =>
  output instanceof Object &&
  !Array.isArray(output) &&
  Object.entries(output).every(([id, row]) => /^\d+$/.test(id) && typeof row?.result === "string");

/** @param {any} info @returns {Promise<string[]>} */
async function filesOf({ name, parameters, scheduling }) {
  if (name !== "template_apply") return [];
  const then = { path: `templates/${parameters.name}/files`, revision: scheduling.base_revision };
  return Object.keys((await readIfAllowed("config_get", then).catch(() => null)) ?? {});
}

/** @param {any} command */
const stateOf = ({ result }) => (result === "open" ? "running" : result);

/** @param {any} command */
const stepName = ({ name, node }) => name.replace(new RegExp(`-n${node}$`), "");

/** @param {any} command */
const step = (command) =>
  [
    `${stepName(command)}: ${stateOf(command)}.`,
    command.status && `Exit status ${command.status}.`,
    command.evidence,
  ]
    .filter(Boolean)
    .join(" ");

/** A rollout prints a heading for each of its commands. @param {any} command */
const hasOutput = ({ output, output_bytes, result }) =>
  result === "open" || (output_bytes && !/^(-- (check|reload|verify)\n)+$/.test(output));

export class NodeSteps {
  /** @type {Map<string, Output>} */
  #outputs = new Map();
  /** @type {Set<string>} */
  #unfolded = new Set();
  /** @type {Promise<string[]> | undefined} */
  #files;
  /** @type {Record<string, string>} */
  #starts = {};

  /** A node reports a command's start only with its end. @param {any} info @param {any} command */
  #likelyStart(info, command) {
    if (command.result !== "open") return undefined;
    /** @type {any[]} */
    const earlier = info.commands.slice(0, info.commands.indexOf(command));
    const times = [info.stages.executed, ...earlier.map((it) => it.ended)].filter(Boolean);
    return (this.#starts[command.name] ??= times.sort().at(-1));
  }

  /** @param {string} job @param {any} command */
  #output(job, command) {
    const { name, result, output_bytes } = command;
    const output = this.#outputs.get(name) ?? new Output(job, name);
    this.#outputs.set(name, output);
    return html`<details ?open=${this.#unfolded.has(name)}>
      <summary>
        Output of ${stepName(command)}
        <small>${result === "open" ? null : `${output_bytes.toLocaleString("en")} bytes.`}</small>
      </summary>
      ${output.element}
      ${output_bytes ? html`<p><button @click=${() => output.save().catch(alert)}>Save</button></p>` : null}
    </details>`;
  }

  /** @param {any} info @param {string} id @param {any[]} own @param {any} result @returns {import("./turns.js").Turn} */
  #turn(info, id, own, result = {}) {
    // All nodes prepare a rollout together. A node's turn comes afterwards.
    const proper = own.filter((it) => info.name !== "template_apply" || stepName(it) !== "prepare");
    const last =
      own.find((it) => it.result === "open") ??
      proper.at(-1) ??
      own.find((it) => it.result !== "ok");
    const rest = Object.entries(result).filter(([key]) => !SHOWN.includes(key));
    return {
      name: pageLink(`nodes/${nodeName(id)}`, nodeName(id)),
      state: result.result ?? (last ? stateOf(last) : info.outcome ? "not_run" : "waiting"),
      spans: own.flatMap((it) =>
        spanOf(stateOf(it), it.started ?? this.#likelyStart(info, it), it.ended),
      ),
      order: proper.length ? info.commands.indexOf(proper[0]) : Infinity,
      note: own.map(step).join(" "),
      more: [
        result.error ? html`<div class="error">${escapeInvisible(result.error)}</div>` : null,
        rest.length ? renderValue(Object.fromEntries(rest)) : null,
        own.filter(hasOutput).map((command) => this.#output(info.job, command)),
      ],
    };
  }

  /** @param {any} info @param {any} output */
  async view(info, output) {
    /** @type {any[]} */
    const commands = (info.commands ?? []).filter(
      (/** @type {any} */ it) => it.name !== "config_change",
    );
    const printing = commands.filter(hasOutput);
    for (const { name, result } of printing)
      if (result !== "ok" || printing.length <= UNFOLDED_MAX) this.#unfolded.add(name);
    const results = isByNode(output) ? output : {};
    const ids = [
      ...new Set([...Object.keys(results), ...commands.map(({ node }) => String(node))]),
    ];
    if (!ids.length) return null;
    const files = await (this.#files ??= filesOf(info));
    const turns = ids.map((id) =>
      this.#turn(
        info,
        id,
        commands.filter(({ node }) => node === Number(id)),
        results[id],
      ),
    );
    const paths = new Set(
      files.flatMap((path) => ids.map((id) => path.replaceAll("{node}", nodeName(id)))),
    );
    const list = html`<small
      >Files: <code>${escapeInvisible([...paths].sort().join(", "))}</code></small
    >`;
    return turnList("Nodes", turns, paths.size ? list : null);
  }

  /** Waits for all reads. Otherwise the next load would fetch the same bytes again. */
  async readOutputs() {
    const reads = await Promise.allSettled([...this.#outputs.values()].map((it) => it.read()));
    for (const read of reads) if (read.status === "rejected") throw read.reason;
  }
}
