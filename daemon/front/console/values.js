// Reads the configuration as far as the user may: all of it, or the paths of their permits.

import { call, denialReason, ignoreFailure, read, readNarrowly } from "./api.js";
import { UNREAD, escapeKey, isMap } from "./view/json.js";
import { unescapeKey } from "./view/words.js";

/** A larger map is read level by level. */
const WHOLE_BYTES_MAX = 512 * 1024;

/** @param {string} outer @param {string} path */
export const covers = (outer, path) => !outer || path === outer || path.startsWith(`${outer}/`);

/** An auditor's list also has everybody else's. @returns {Promise<any[]>} */
async function ownPermits() {
  const [all, { user, groups }] = await Promise.all([read("permit_list"), call("user_state")]);
  const holders = [user, ...groups.map((/** @type {string} */ name) => `group:${name}`)];
  return all.filter((/** @type {any} */ permit) => holders.includes(permit.to));
}

/**
 * For each job, the outermost paths at or below `path` on which the user may run it.
 * @param {string} path @param {string[]} jobs @returns {Promise<string[][]>}
 */
export async function permittedPaths(path, jobs) {
  const denials = await Promise.all(jobs.map((job) => denialReason(job)));
  const permits = denials.some(Boolean) ? await ownPermits() : [];
  return jobs.map((job, at) => {
    /** @type {string[]} */
    const own = permits.flatMap((permit) => (permit.may.includes(job) && permit.paths) || []);
    if (!denials[at] || own.some((it) => covers(it, path))) return [path];
    const below = [...new Set(own)].filter((it) => covers(path, it));
    return below.filter((it) => !below.some((other) => other !== it && covers(other, it)));
  });
}

/** Returns `undefined` for a missing path. @param {string} path */
export const readValue = (path) => read("config_get", { path }).catch(ignoreFailure);

/** Returns `UNREAD` if the values are too large. @param {object} params */
const readIfSmall = (params) =>
  readNarrowly("config_get", { bytes_max: WHOLE_BYTES_MAX, ...params }, "bytes_max").catch(
    (error) => (error.data?.cause === "too_large" ? UNREAD : ignoreFailure(error)),
  );

/**
 * Reads a large map as far as it is open. The maps that are folded stay `UNREAD`.
 * @param {string} path @param {(path: string) => boolean} isOpen
 * @param {(path: string, isCut: boolean) => void} onLarge also learns whether keys are left out
 * @returns {Promise<any>}
 */
export async function readOpen(path, isOpen, onLarge) {
  const whole = await readIfSmall({ path });
  if (whole !== UNREAD) return whole;
  const level = await readIfSmall({ path, depth: 1 });
  onLarge(path, level === UNREAD);
  if (level === UNREAD) return read("config_get", { path, after: path }).catch(ignoreFailure);
  const maps = Object.keys(level ?? {}).filter(
    (name) => isMap(level[name]) && !Object.keys(level[name]).length,
  );
  /** @param {string} name */
  const fill = async (name) => {
    const below = path ? `${path}/${escapeKey(name)}` : escapeKey(name);
    level[name] = isOpen(below) ? await readOpen(below, isOpen, onLarge) : UNREAD;
  };
  await Promise.all(maps.map(fill));
  return level;
}

/** A map that matches by its name comes without its keys. @param {any} value */
function markUnread(value) {
  for (const [name, member] of Object.entries(isMap(value) ? value : {}))
    value[name] = isMap(member) && !Object.keys(member).length ? UNREAD : markUnread(member);
  return value;
}

/** The first keys whose name or value has this text. @param {string} find */
export const matching = (find) => (/** @type {string} */ path) =>
  readNarrowly("config_get", { path, find }, "find").then(markUnread, ignoreFailure);

/**
 * The value at `path`, with only the given parts.
 * @param {string} path @param {string[]} parts from `permittedPaths`
 * @param {(path: string) => Promise<any>} readPart
 */
export async function readParts(path, parts, readPart = readValue) {
  if (parts[0] === path) return readPart(path);
  const values = await Promise.all(parts.map((part) => readPart(part)));
  const whole = Object.create(null);
  parts.forEach((part, at) => {
    const names = part
      .split("/")
      .slice(path ? path.split("/").length : 0)
      .map(unescapeKey);
    const last = String(names.pop());
    const parent = names.reduce((map, name) => (map[name] ??= Object.create(null)), whole);
    // A team's path is listed even before its first value.
    parent[last] = values[at];
  });
  return whole;
}
