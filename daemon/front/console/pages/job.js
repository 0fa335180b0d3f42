// The page of one job: its outcome, changes, command output and audit details.

import { Refusal, call, denialReason, read } from "../api.js";
import { html } from "../lib/lit-html.js";
import { toFormInputs } from "../view/field.js";
import {
  HistoryPager,
  cancelButton,
  jobTable,
  liveChildren,
  mayHaveChildren,
  progress,
  stateBadge,
  target,
} from "../view/job-list.js";
import { escapeInvisible } from "../view/json.js";
import { isByNode, nodeSteps } from "../view/node-steps.js";
import { Output } from "../view/output.js";
import { retryParams } from "../view/retry.js";
import { formatDuration, time, withZone } from "../view/time.js";
import { diff, renderValue } from "../view/value.js";
import { jobButton, card, definitionList, jobLink, notice, badge } from "../view/widgets.js";
import { localizeTimes } from "./timeline.js";

const STAGES = ["submitted", "scheduled", "executed", "finished", "committed"];

/** @param {any} info */
function evidence(info) {
  const { stages, request, scheduling } = info;
  const after = (/** @type {string} */ stage) =>
    formatDuration(Date.parse(stages[stage]) - Date.parse(stages.submitted));
  const times = STAGES.filter((stage) => stages[stage]).map((stage) => [
    stage,
    html`${time(stages[stage])} <small>+${after(stage)}</small>`,
  ]);
  return html`<div class="columns">
    ${card("Parameters", renderValue(info.parameters))}
    ${card(withZone("Stages"), definitionList(Object.fromEntries(times)))}
    ${card(
      "Evidence",
      definitionList({
        "allowed by": info.right,
        from: `${request.peer} ${request.protocol}`,
        "request id": request.request_id,
        master: `node ${scheduling.master}, term ${scheduling.term}`,
        locks: scheduling.locks.join(", ") || null,
        "log indexes": info.log?.join(", "),
        "applied on": info.nodes?.applied.join(", "),
        "pending on": info.nodes?.pending.join(", ") || null,
        "added later": renderValue(info.addenda),
      }),
    )}
  </div>`;
}

/** A rollout prints a heading for each of its commands. @param {any} command */
const hasOutput = ({ output, output_bytes }) =>
  output_bytes && !/^(-- (check|reload|verify)\n)+$/.test(output);

/** @param {any} command @param {Output} output */
const commandCard = (command, output) =>
  card(
    html`${command.name}
      <small>on node ${command.node}</small>
      ${badge(command.result === "open" ? "running" : command.result)}`,
    html`${output.element}
      <p>
        ${
          command.output_bytes
            ? html`<button @click=${() => output.save().catch(alert)}>Save</button>`
            : null
        }
        <small>
          ${
            command.result === "open" ? null : `${command.output_bytes.toLocaleString("en")} bytes.`
          }
          ${command.status === undefined ? null : `Exit status ${command.status}.`}
          ${command.evidence}
        </small>
      </p>`,
  );

/** @param {any} info @param {any} result */
function outcome(info, result) {
  const changes = info.change?.length ? info.change : result.result_plan?.diff;
  // Omit the result if it only repeats the change card or the table of nodes.
  const isRepeated =
    JSON.stringify(result.result_output) === JSON.stringify(changes) ||
    isByNode(result.result_output);
  return [
    info.outcome && info.outcome !== "ok"
      ? notice("bad", result.result_desc ?? info.outcome)
      : null,
    result.result_warnings?.map((/** @type {string} */ text) => notice("doubtful", text)),
    info.progress && html`<p class="notice busy">${progress(info.progress)}</p>`,
    changes?.length
      ? card(
          result.result_revision ? `Change: revision ${result.result_revision}` : "Preview",
          diff(changes),
        )
      : null,
    (result.result_output ?? null) === null || isRepeated
      ? null
      : card(
          "Result",
          html`<div class="result" tabindex="0">${renderValue(result.result_output)}</div>`,
        ),
  ];
}

/** @param {string} one @param {string} other */
const pathsOverlap = (one, other) =>
  `${one}/`.startsWith(`${other}/`) || `${other}/`.startsWith(`${one}/`);

/** An undo is possible only while all of the job's changes are in place. @param {any} info */
async function undoButton(info) {
  const revision = info.result.result_revision;
  const denial = await denialReason("config_undo");
  /** @type {any[]} */
  const later = (await denialReason("config_diff"))
    ? []
    : await read("config_diff", { from: revision }).catch((error) =>
        error instanceof Refusal ? [] : Promise.reject(error),
      );
  /** @param {any} own */
  const isReplaced = (own) => later.some((change) => pathsOverlap(change.path, own.path));
  return info.change?.some(isReplaced)
    ? html`<small>Undone or changed again since.</small>`
    : jobButton("Undo", "config_undo", { revision }, denial);
}

/** @param {any} info */
async function buttons(info) {
  const [isListed, details] = await call("job_desc", [info.name]);
  if (!isListed) return null;
  const { 8: group, 9: schema } = details;
  const { result_revision: revision, result_output: output } = info.result;
  /** @param {string} label @param {Record<string, unknown>} params */
  const runButton = async (label, params) =>
    jobButton(
      label,
      info.name,
      toFormInputs(params, schema.properties),
      await denialReason(info.name, params),
    );
  const retry = await retryParams(info, schema.properties);
  return Promise.all([
    output?.next && output.counts?.ready ? runButton("Apply the plan", { plan: info.job }) : null,
    retry && runButton("Retry failed", retry),
    runButton("Run again", info.parameters),
    revision && ["configuration", "users"].includes(group) ? undoButton(info) : null,
  ]);
}

/** @param {any} info */
const heading = (info) =>
  html`<h1>
      Job ${info.job}: ${info.name} ${info.target ? ["on ", target(info)] : null}
      ${stateBadge(info)}
    </h1>
    <p class="row dim">
      <span>
        ${info.mode === "dry_run" ? "Previewed" : "Started"} by
        ${info.user}${info.reason && `: ${escapeInvisible(info.reason)}`}.
        ${info.whole && html`Parent job: ${jobLink(info.whole)}.`}
        ${info.scheduling.not_before && html`Not before ${time(info.scheduling.not_before)}.`}
      </span>
    </p>`;

/** The sentences of `what_happened`, without the first, which repeats the page. @param {any} info */
async function causes(info) {
  const headers = info.request?.headers ?? {};
  if (!headers["tiebeam-trigger"] && !headers["tiebeam-uses"]) return null;
  const report = await read("what_happened", { about: info.job, limit: 1 }).catch(() => null);
  /** @type {string[]} */
  const answers = report?.answers.slice(1) ?? [];
  const lines = answers.map((text) => html`<p>${localizeTimes(text)}</p>`);
  return lines.length ? card("Causes and effects", lines) : null;
}

/** @param {import("../address.js").Route} route @returns {import("../address.js").Page} */
export function job({ rest: id, draw, refresh }) {
  const children = new HistoryPager({ whole: id, bookkeeping: false }, refresh);
  /** @type {Record<string, Output>} */
  const outputs = {};
  /** @type {Record<string, Promise<unknown>>} */
  const explained = {};
  let content = html`<h1>Job ${id}</h1>`;
  return {
    title: `Job ${id}`,
    view: () => content,
    async load() {
      const info = await call("job_info", [id]);
      // Only `job_result` includes the secrets that a job generated for its caller.
      const result = info.ended ? await call("job_result", [id]) : info.result;
      if (mayHaveChildren(info) || info.name.startsWith("db_")) await children.load();
      const live = liveChildren(info).map((child) => ({
        ...children.records.find((other) => other.job === child.job),
        user: info.user,
        ...child,
      }));
      const childRows = [
        ...live,
        ...children.records.filter((child) => !live.some((other) => other.job === child.job)),
      ];
      /** @type {any[]} */
      const commands = (info.commands ?? []).filter(
        (/** @type {any} */ command) => command.name !== "config_change",
      );
      content = html`${heading(info)}
        <div class="row">${info.outcome ? await buttons(info) : cancelButton(info)}</div>
        ${outcome(info, result)} ${await (explained[info.outcome] ??= causes(info))}
        ${
          childRows.length
            ? card("Child jobs", [
                jobTable(
                  childRows.map((child) => ({ ...child, reason: "" })),
                  "",
                ),
                children.older(),
              ])
            : null
        }
        ${await nodeSteps(info, commands, result.result_output)}
        ${commands
          .filter((command) => hasOutput(command) || command.result === "open")
          .map((command) =>
            commandCard(command, (outputs[command.name] ??= new Output(id, command.name))),
          )}
        ${evidence(info)}`;
      draw();
      // Wait for all reads before the next load. Otherwise two reads would fetch the same bytes.
      const reads = await Promise.allSettled(Object.values(outputs).map((output) => output.read()));
      for (const read of reads) if (read.status === "rejected") throw read.reason;
      this.ignoresEvents = info.ended && !live.length;
      return this.ignoresEvents ? 20_000 : 700;
    },
  };
}
