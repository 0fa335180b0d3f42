// One job: how it ended, what it changed and printed, and the evidence.

import { call, whyNot } from "../api.js";
import { html } from "../lib/lit-html.js";
import { typed } from "../view/field.js";
import { Pages, cancel, jobTable, liveParts, progress, state } from "../view/job-list.js";
import { visible } from "../view/json.js";
import { Output } from "../view/output.js";
import { span, time, zoned } from "../view/time.js";
import { diff, shown } from "../view/value.js";
import { action, card, facts, jobLink, notice, word } from "../view/widgets.js";

const STAGES = ["submitted", "scheduled", "executed", "finished", "committed"];
/** Searching the history for parts is dear, so only these jobs are asked about. */
const HAS_PARTS = /^(device_(power|reboot|run)|firmware_(update|full_update|flash)|node_remove)$/;

/** @param {any} info */
function evidence(info) {
  const { stages, request, scheduling } = info;
  const after = (/** @type {string} */ stage) =>
    span(Date.parse(stages[stage]) - Date.parse(stages.submitted));
  const times = STAGES.filter((stage) => stages[stage]).map((stage) => [
    stage,
    html`${time(stages[stage])} <small>+${after(stage)}</small>`,
  ]);
  return html`<div class="columns">
    ${card("Parameters", shown(info.parameters))}
    ${card(zoned("Stages"), facts(Object.fromEntries(times)))}
    ${card(
      "Evidence",
      facts({
        "allowed by": info.right,
        from: `${request.peer} ${request.protocol}`,
        "request id": request.request_id,
        master: `node ${scheduling.master}, term ${scheduling.term}`,
        locks: scheduling.locks.join(", ") || null,
        "log indexes": info.log?.join(", "),
        "applied on": info.nodes?.applied.join(", "),
        "pending on": info.nodes?.pending.join(", ") || null,
        "learned later": shown(info.addenda),
      }),
    )}
  </div>`;
}

/** @param {any} command @param {Output} output */
const commandCard = (command, output) =>
  card(
    html`${command.name}
      <small>on node ${command.node}</small>
      ${word(command.result === "open" ? "running" : command.result)}`,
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
  // The cards of the change and of the commands say the same.
  const isRepeated =
    JSON.stringify(result.result_output) === JSON.stringify(changes) ||
    (info.name === "command_run" &&
      Object.keys(result.result_output ?? {}).length === info.commands?.length);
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
      : card("Result", html`<div class="result" tabindex="0">${shown(result.result_output)}</div>`),
  ];
}

/** @param {any} info */
async function buttons(info) {
  const [isListed, details] = await call("job_desc", [info.name]);
  const { result_revision: revision, result_output: output } = info.result;
  const plan = { plan: info.job };
  return [
    output?.next && output.counts?.ready
      ? action("Do the plan", info.name, plan, await whyNot(info.name, plan))
      : null,
    isListed
      ? action(
          "Run again",
          info.name,
          typed(info.parameters, details[9].properties),
          await whyNot(info.name, info.parameters),
        )
      : null,
    revision && ["configuration", "users"].includes(details[8])
      ? action("Undo", "config_undo", { revision }, await whyNot("config_undo"))
      : null,
  ];
}

/** @param {any} info */
const heading = (info) =>
  html`<h1>Job ${info.job}: ${info.name} ${state(info)}</h1>
    <p class="row dim">
      <span>
        ${info.mode === "dry_run" ? "Previewed" : "Started"} by
        ${info.user}${info.reason && `: ${visible(info.reason)}`}.
        ${info.whole && html`Its whole is ${jobLink(info.whole)}.`}
        ${info.scheduling.not_before && html`Not before ${time(info.scheduling.not_before)}.`}
      </span>
    </p>`;

/** @param {import("../address.js").Place} place @returns {import("../address.js").Page} */
export function job({ rest: id, draw, refresh }) {
  const parts = new Pages({ whole: id }, refresh);
  /** @type {Record<string, Output>} */
  const outputs = {};
  let content = html`<h1>Job ${id}</h1>`;
  return {
    title: `Job ${id}`,
    view: () => content,
    async load() {
      const info = await call("job_info", [id]);
      // Only `job_result` has the secrets that a job made for its caller.
      const result = info.ended ? await call("job_result", [id]) : info.result;
      if (HAS_PARTS.test(info.name)) await parts.load();
      const live = liveParts(info).map((part) => ({
        ...parts.records.find((one) => one.job === part.job),
        user: info.user,
        ...part,
      }));
      const all = [
        ...live,
        ...parts.records.filter((part) => !live.some((one) => one.job === part.job)),
      ];
      /** @type {any[]} */
      const commands = (info.commands ?? []).filter(
        (/** @type {any} */ command) => command.name !== "config_change",
      );
      content = html`${heading(info)}
        <div class="row">${info.outcome ? await buttons(info) : cancel(info)}</div>
        ${outcome(info, result)}
        ${
          all.length
            ? card("Parts", [
                jobTable(
                  all.map((part) => ({ ...part, reason: "" })),
                  "",
                ),
                parts.older(),
              ])
            : null
        }
        ${commands.map((command) =>
          commandCard(command, (outputs[command.name] ??= new Output(id, command.name))),
        )}
        ${evidence(info)}`;
      draw();
      // Every read ends before the next load, or two would ask for the same bytes.
      const reads = await Promise.allSettled(Object.values(outputs).map((output) => output.read()));
      for (const read of reads) if (read.status === "rejected") throw read.reason;
      this.ignoresNews = info.ended && !live.length;
      return this.ignoresNews ? 20_000 : 700;
    },
  };
}
