// Builds and parses the console's URLs.

/** The console's path. Behind a reverse proxy it may have a prefix. */
export const ROOT = new URL("..", import.meta.url).pathname;

/**
 * The name of an entry in the browser's storage. Two clusters behind one proxy share an origin.
 * @param {string} name
 */
export const storageKey = (name) => (ROOT === "/console/" ? name : ROOT + name);

/**
 * @typedef {{rest: string, query: Record<string, string>, draw: () => void, refresh: () => void}}
 *   Route
 */
/**
 * `load` returns the delay in milliseconds until the next load. A cluster event triggers it
 * earlier, unless the page sets `ignoresEvents`.
 * `loadCharts` runs once the page is drawn. With `isDirty`, leaving the page asks first.
 * @typedef {{title: string, load: () => Promise<number>, view: () => unknown, ignoresEvents?:
 *   boolean, loadCharts?: () => void, isDirty?: boolean}} Page
 */

/** @param {string} path @param {Record<string, unknown>} [query] */
export function pageUrl(path, query = {}) {
  const entries = Object.entries(query).filter(([, value]) => value !== undefined && value !== "");
  const search = new URLSearchParams(entries.map(([key, value]) => [key, String(value)]));
  return ROOT + path.split("/").map(encodeName).join("/") + (entries.length ? `?${search}` : "");
}

/**
 * Browsers resolve the segments `.` and `..`, even as `%2e`. Their dots are encoded as `~2`, which
 * no valid path contains.
 * @param {string} name
 */
const encodeName = (name) =>
  /^\.\.?$/.test(name) ? name.replaceAll(".", "~2") : encodeURIComponent(name);

/** Decodes URL segments into a path. @param {string[]} names */
export function decodePath(names) {
  const decoded = names.map((name) =>
    /^(~2){1,2}$/.test(name) ? name.replaceAll("~2", ".") : name,
  );
  // Unlike decodeURIComponent, URLSearchParams accepts a stray percent sign.
  const search = `=${decoded.join("/").replace(/[+&]/g, encodeURIComponent)}`;
  return new URLSearchParams(search).get("") ?? "";
}

/** @param {string} to */
export function navigate(to) {
  history.pushState(null, "", to);
  dispatchEvent(new PopStateEvent("popstate"));
}
