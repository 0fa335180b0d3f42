// The devices' states for the overview, and the rule for which of them count as down.

import { readIfAllowed } from "../api.js";
import { session } from "../session.js";

/** A `partly` device answers, and a device with only a BMC is never more than that. */
export const DOWN_STATES = ["hung", "unknown", "off"];
const MAX_AGE_DEFAULT_S = 60;
const MAX_AGE_MAX_S = 3600;

/**
 * Returns a row for each device, or null without the right. The results of the periodic probe are
 * reused, so that open pages add no load on the machines.
 * @returns {Promise<{device: string, state: string, held?: string}[] | null>}
 */
export async function loadDeviceStates() {
  const max_age_s = Math.min(MAX_AGE_MAX_S, (session()?.device_probe_s ?? 0) + MAX_AGE_DEFAULT_S);
  return (await readIfAllowed("device_status", { checks: "state", max_age_s }))?.rows ?? null;
}
