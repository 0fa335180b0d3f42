// Finds the parameters that run a job again on only those targets where it did not succeed.

import { call } from "../api.js";
import { isMap } from "./json.js";

const FIRMWARE_FAILURES = ["failed", "declined", "not_run", "unknown"];

/** A failed firmware update needs a new plan. @param {any} info @param {any[]} rows */
async function firmwareRetryParams({ parameters }, rows) {
  const failed = rows.filter((row) => FIRMWARE_FAILURES.includes(row.result));
  if (!failed.length) return null;
  const plan = parameters.plan && (await call("job_info", [parameters.plan]).catch(() => null));
  const devices = [...new Set(failed.map((row) => row.devices))].join();
  if (parameters.plan) return { ...plan?.parameters, devices };
  return { ...parameters, devices };
}

/**
 * Returns null unless the job has failed on some of several targets.
 * @param {any} info the result of `job_info` @param {Record<string, unknown>} schemas
 */
export async function retryParams(info, schemas) {
  const output = info.result.result_output;
  if (info.outcome === "ok" || info.mode === "dry_run" || !isMap(output)) return null;
  if (info.name === "firmware_update") return firmwareRetryParams(info, output.rows ?? []);
  const param = ["devices", "nodes", "nids"].find((name) => name in schemas);
  const results = Object.entries(output);
  if (!param || results.length < 2 || !results.every(([, one]) => one?.result)) return null;
  // A device's child job that ended ok may have another word as its result, such as `left off`.
  /** @param {any} one */
  const hasFailed = (one) =>
    param === "devices" ? one.error || one.result === "not_run" : one.result !== "ok";
  const failed = results.filter(([, one]) => hasFailed(one)).map(([name]) => name);
  if (!failed.length) return null;
  return { ...info.parameters, [param]: param === "devices" ? failed.join() : failed.map(Number) };
}
