// Addresses within the console.

export const ROOT = "/console/";

/**
 * @typedef {{rest: string, query: Record<string, string>, draw: () => void, refresh: () => void}}
 *   Place
 */
/**
 * `load` returns the milliseconds after which it wants to run again. News make it run earlier,
 * unless the page `ignoresNews`.
 * @typedef {{title: string, load: () => Promise<number>, view: () => unknown, ignoresNews?:
 *   boolean}} Page
 */

/** @param {string} path @param {Record<string, unknown>} [query] */
export function address(path, query = {}) {
  const given = Object.entries(query).filter(([, value]) => value !== undefined && value !== "");
  const search = new URLSearchParams(given.map(([key, value]) => [key, String(value)]));
  return (
    ROOT + path.split("/").map(encodeURIComponent).join("/") + (given.length ? `?${search}` : "")
  );
}

/** @param {string} to */
export function go(to) {
  history.pushState(null, "", to);
  dispatchEvent(new PopStateEvent("popstate"));
}
