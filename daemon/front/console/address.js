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
  return ROOT + path.split("/").map(encodeName).join("/") + (given.length ? `?${search}` : "");
}

/**
 * Browsers resolve `.` and `..`, also as `%2e`. `~2` stands for a dot there: no valid path has it.
 * @param {string} name
 */
const encodeName = (name) =>
  /^\.\.?$/.test(name) ? name.replaceAll(".", "~2") : encodeURIComponent(name);

/** The path that these parts of an address stand for. @param {string[]} names */
export function pathOf(names) {
  const decoded = names.map((name) =>
    /^(~2){1,2}$/.test(name) ? name.replaceAll("~2", ".") : name,
  );
  // Unlike decodeURIComponent, this takes a stray percent sign.
  const search = `=${decoded.join("/").replace(/[+&]/g, encodeURIComponent)}`;
  return new URLSearchParams(search).get("") ?? "";
}

/** @param {string} to */
export function go(to) {
  history.pushState(null, "", to);
  dispatchEvent(new PopStateEvent("popstate"));
}
