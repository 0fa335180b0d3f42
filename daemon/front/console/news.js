// Tells when something has happened. One visible tab waits for events on behalf of all tabs, since
// a browser has six connections to a host without HTTP/2. A hidden tab asks nothing.

import { call, pause } from "./api.js";

const KINDS = ["stage", "command", "config", "node", "cluster", "master"];
const WAIT_S = 20;
const channel = new BroadcastChannel("news");

/** @param {() => void} tell @param {AbortSignal} signal */
async function listen(tell, signal) {
  let since = null;
  while (!signal.aborted) {
    /** @type {{cursor: string}[]} */
    const events = await call(
      "events",
      [{ jobs: "all", kinds: KINDS, since }, since ? WAIT_S : 0],
      signal,
    ).catch(() => []);
    // The last entry only holds the cursor. Pages read anew, so a backlog can be skipped.
    if (events.length !== 1 || !since) {
      channel.postMessage(null);
      tell();
    }
    since = events.length < 100 ? events.at(-1)?.cursor : null;
    await pause(events.length ? 250 : 2000);
  }
}

/** @param {() => void} tell */
export function followNews(tell) {
  let turn = new AbortController();
  const takeTurn = () => {
    turn.abort();
    if (document.hidden) return;
    const { signal } = (turn = new AbortController());
    navigator.locks.request("news", { signal }, () => listen(tell, signal)).catch(() => {});
    tell();
  };
  channel.addEventListener("message", tell);
  document.addEventListener("visibilitychange", takeTurn);
  takeTurn();
}
