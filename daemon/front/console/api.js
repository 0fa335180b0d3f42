// RPC calls to the daemon. If the session has expired, a call waits for the next login.

import { askForCode } from "./second-factor.js";
import { post, whenLoggedIn } from "./session.js";
import { parse } from "./view/json.js";

/** Enough attempts to outlast an election, which takes a few seconds. */
const ATTEMPTS_MAX = 8;

/** The daemon rejected the call. An unreachable node causes a plain `Error` instead. */
export class Refusal extends Error {
  /** @param {string} message @param {{name?: string, field?: string, hint?: string, paths?: string[], cause?: string}} [data] */
  constructor(message, data = {}) {
    super(data.hint ? `${message} (${data.hint})` : message);
    this.data = data;
  }
}

/** @param {number} milliseconds @returns {Promise<void>} */
export const pause = (milliseconds) => new Promise((wake) => setTimeout(wake, milliseconds));

/**
 * Calls an RPC method with retries. Every call must be read-only or carry a `request_id`.
 * @param {string} method @param {unknown[]} [params] @param {AbortSignal} [signal]
 * @returns {Promise<any>}
 */
export async function call(method, params = [], signal) {
  for (let attempt = 1; attempt <= ATTEMPTS_MAX; attempt++) {
    await whenLoggedIn();
    const response = await post("rpc", { jsonrpc: "2.0", id: 1, method, params }, { signal });
    if (response.ok) {
      const text = await response.text();
      const { result, error } = parse(text, hasValues(method, params, text));
      if (!error) return result;
      if (error.data?.name === "code_required" && (await giveCode(error.message))) continue;
      if (!["no_master", "outcome_unknown"].includes(error.data?.name))
        throw new Refusal(error.message, error.data);
    } else if (response.status !== 401 && response.status < 500) {
      throw new Refusal(await response.text());
    }
    // The node has already waited for a master, so more retries would not help.
    if (response.status >= 500 && attempt > 1) break;
    await pause(300);
  }
  throw new Error("This node cannot reach a master.");
}

/**
 * Asks until a code is accepted, or the user gives up. A code counts once, so none is sent twice.
 * @param {string} reason @returns {Promise<boolean>}
 */
async function giveCode(reason) {
  const code = await askForCode(reason);
  if (!code) return false;
  const response = await post("rpc", {
    jsonrpc: "2.0",
    id: 1,
    method: "user_verify",
    params: [code],
  });
  const { error } = response.ok ? await response.json() : { error: null };
  if (error && error.data?.name !== "code_required") throw new Refusal(error.message, error.data);
  return error ? giveCode(error.message) : true;
}

/**
 * Whether an answer has users' own values, in which `1.0` must stay a float.
 * @param {string} method @param {any} params @param {string} answer
 */
function hasValues(method, params, answer) {
  if (method === "job_info") return JSON.parse(answer).result?.kind === "modify";
  return method === "console_value" || /^(config_|schedule_list)/.test(params[0]);
}

/**
 * Runs a read-only job without a history record, and returns its output.
 * @param {string} job @param {object} [params] @returns {Promise<any>}
 */
export async function read(job, params = {}) {
  const result = await call("job_exec", [job, { params, volatile: true }]);
  if (result.result_code !== 0)
    throw new Refusal(result.result_desc, { cause: result.result_cause });
  return result.result_output;
}

/**
 * As `read`. During an upgrade the master may lack the parameter `name`, and then answers more.
 * @param {string} job @param {Record<string, unknown>} params @param {string} name
 */
export const readNarrowly = (job, params, name) =>
  read(job, params).catch((error) =>
    error.data?.field === name
      ? read(job, { ...params, [name]: undefined })
      : Promise.reject(error),
  );

/**
 * Runs a job to its end, and returns its result. Any outcome but ok is thrown.
 * @param {string} job @param {object} kwargs @returns {Promise<any>}
 */
export async function run(job, kwargs) {
  const waiting = { request_id: crypto.randomUUID(), ...kwargs, wait_s: 20 };
  let result;
  do result = await call("job_exec", [job, waiting]);
  while (result.result_name === "UNFINISHED");
  if (result.result_code !== 0) throw new Refusal(result.result_desc);
  return result;
}

/**
 * Turns the failure of a job that has run, as for a missing path, into `undefined`.
 * @param {unknown} error
 */
export const ignoreFailure = (error) =>
  error instanceof Refusal && !error.data.name ? undefined : Promise.reject(error);

/** @type {Map<string, {until: number, reason: string}>} */
const denialCache = new Map();

/**
 * Returns the reason that the user may not run a job, or an empty string if it is allowed.
 * @param {string} job @param {object} [params] @returns {Promise<string>}
 */
export async function denialReason(job, params = {}) {
  const key = JSON.stringify([job, params]);
  const cached = denialCache.get(key);
  if (cached && cached.until > Date.now()) return cached.reason;
  const { why = "" } = await read("right_check", { job, params }).catch((error) => {
    if (error instanceof Refusal) return { why: error.message };
    throw error;
  });
  denialCache.set(key, { until: Date.now() + 30_000, reason: why });
  return why;
}

/**
 * Like `denialReason`, with fewer calls: only a permit depends on the parameters.
 * @param {string} job @param {object} [params]
 */
export const callDenial = async (job, params) =>
  (await denialReason(job)) && denialReason(job, params);

/**
 * Like `read`, but returns null if the user lacks permission. Checks first, because the history
 * records every denied call.
 * @param {string} job @param {object} [params] @returns {Promise<any>}
 */
export const readIfAllowed = async (job, params) =>
  (await callDenial(job, params)) ? null : read(job, params);

/**
 * Like `read`, but checks permission first and throws a `Refusal` if it is denied.
 * @param {string} job @param {object} [params] @returns {Promise<any>}
 */
export async function readOrThrow(job, params) {
  const why = await callDenial(job, params);
  if (why) throw new Refusal(why);
  return read(job, params);
}

/**
 * Wraps a slow or costly load, so that it runs in the background and at most once per interval.
 * @template T
 * @param {() => Promise<T>} load @param {number} intervalMs @param {() => void} onLoaded
 */
export function backgroundLoader(load, intervalMs, onLoaded) {
  let loadedAt = -Infinity;
  const loader = {
    /** @type {T | undefined} */
    value: undefined,
    /** @type {Error | undefined} */
    error: undefined,
    isLoading: false,
    async start() {
      if (loader.isLoading) return;
      loader.isLoading = true;
      try {
        loader.value = await load();
        loader.error = undefined;
      } catch (error) {
        loader.error = /** @type {Error} */ (error);
      }
      loader.isLoading = false;
      loadedAt = Date.now();
      onLoaded();
    },
    startIfDue(ageMs = intervalMs) {
      if (Date.now() - loadedAt >= ageMs) loader.start();
    },
  };
  return loader;
}
