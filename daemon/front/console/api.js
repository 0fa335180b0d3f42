// Calls of the daemon. A call that meets an ended session waits for the next login.

import { post, whenLoggedIn } from "./session.js";
import { parse } from "./view/json.js";

/** An election takes a few seconds. */
const TRIES = 8;

/** The daemon's no, as opposed to a member that does not answer. */
export class Refusal extends Error {
  /** @param {string} message @param {{name?: string, field?: string, hint?: string}} [data] */
  constructor(message, data = {}) {
    super(data.hint ? `${message} (${data.hint})` : message);
    this.data = data;
  }
}

/** @param {number} milliseconds @returns {Promise<void>} */
export const pause = (milliseconds) => new Promise((wake) => setTimeout(wake, milliseconds));

/**
 * Every call here may be repeated: it reads, or it has a `request_id`.
 * @param {string} method @param {unknown[]} [params] @param {AbortSignal} [signal]
 * @returns {Promise<any>}
 */
export async function call(method, params = [], signal) {
  for (let tries = 1; tries <= TRIES; tries++) {
    await whenLoggedIn();
    const answer = await post("rpc", { jsonrpc: "2.0", id: 1, method, params }, { signal });
    if (answer.ok) {
      const { result, error } = parse(await answer.text());
      if (!error) return result;
      if (!["no_master", "outcome_unknown"].includes(error.data?.name))
        throw new Refusal(error.message, error.data);
    } else if (answer.status !== 401 && answer.status < 500) {
      throw new Refusal(await answer.text());
    }
    // The member has waited for a master already.
    if (answer.status >= 500 && tries > 1) break;
    await pause(300);
  }
  throw new Error("This member reaches no master.");
}

/**
 * The output of a job that only reads, and leaves no record.
 * @param {string} job @param {object} [params] @returns {Promise<any>}
 */
export async function read(job, params = {}) {
  const result = await call("job_exec", [job, { params, volatile: true }]);
  if (result.result_code !== 0) throw new Refusal(result.result_desc);
  return result.result_output;
}

/** @type {Map<string, {until: number, why: string}>} */
const rights = new Map();

/**
 * Why the user may not run a job; empty if the user may.
 * @param {string} job @param {object} [params] @returns {Promise<string>}
 */
export async function whyNot(job, params = {}) {
  const key = JSON.stringify([job, params]);
  const known = rights.get(key);
  if (known && known.until > Date.now()) return known.why;
  const { why = "" } = await read("right_check", { job, params }).catch((error) => {
    if (error instanceof Refusal) return { why: error.message };
    throw error;
  });
  rights.set(key, { until: Date.now() + 30_000, why });
  return why;
}

/**
 * A read, or null if the user may not. The history would note each denied call.
 * @param {string} job @param {object} [params] @returns {Promise<any>}
 */
export const readIfAllowed = async (job, params) =>
  (await whyNot(job)) ? null : read(job, params);

/**
 * A read that a page cannot do without.
 * @param {string} job @param {object} [params] @returns {Promise<any>}
 */
export async function readOrRefuse(job, params) {
  const why = await whyNot(job);
  if (why) throw new Refusal(why);
  return read(job, params);
}
