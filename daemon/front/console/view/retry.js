// Finds the parameters that run a job again on only those targets where it did not succeed.

import { call } from "../api.js";
import { isMap } from "./json.js";

/** The master decides which devices have failed. A firmware update needs a new plan. @param {any} info */
async function deviceRetryParams({ job, parameters }) {
  const plan = parameters.plan && (await call("job_info", [parameters.plan]).catch(() => null));
  return { ...(parameters.plan ? plan?.parameters : parameters), devices: `failed:${job}` };
}

/**
 * Returns null unless the job has failed on some of several targets.
 * @param {any} info the result of `job_info` @param {Record<string, unknown>} schemas
 */
export async function retryParams(info, schemas) {
  const output = info.result.result_output;
  if (info.outcome === "ok" || info.mode === "dry_run" || !isMap(output)) return null;
  const results = Object.entries(output);
  if (results.length < 2) return null;
  if (info.failed_devices) return deviceRetryParams(info);
  const param = ["nodes", "nids"].find((name) => name in schemas);
  if (!param || !results.every(([, one]) => one?.result)) return null;
  const failed = results.filter(([, one]) => one.result !== "ok").map(([id]) => Number(id));
  return failed.length ? { ...info.parameters, [param]: failed } : null;
}
