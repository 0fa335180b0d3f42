// Notifies pages of cluster events. One visible tab long-polls on behalf of all tabs, because a
// browser allows only six connections per host without HTTP/2. Hidden tabs do not poll.

import { storageKey } from "./address.js";
import { call, pause } from "./api.js";

const KINDS = ["stage", "command", "config", "node", "cluster", "master"];
const WAIT_S = 20;
const channel = new BroadcastChannel(storageKey("news"));

/** @param {() => void} notify @param {AbortSignal} signal */
async function pollEvents(notify, signal) {
  let since = null;
  while (!signal.aborted) {
    /** @type {{cursor: string}[]} */
    const events = await call(
      "events",
      [{ jobs: "all", kinds: KINDS, since }, since ? WAIT_S : 0],
      signal,
    ).catch(() => []);
    // The last entry holds only the cursor. Pages reload all data, so a backlog can be skipped.
    if (events.length !== 1 || !since) {
      channel.postMessage(null);
      notify();
    }
    since = events.length < 100 ? events.at(-1)?.cursor : null;
    await pause(events.length ? 250 : 2000);
  }
}

/** @param {() => void} notify */
export function watchEvents(notify) {
  let polling = new AbortController();
  const restartPolling = () => {
    polling.abort();
    if (document.hidden) return;
    const { signal } = (polling = new AbortController());
    navigator.locks
      .request(channel.name, { signal }, () => pollEvents(notify, signal))
      .catch(() => {});
    notify();
  };
  channel.addEventListener("message", notify);
  document.addEventListener("visibilitychange", restartPolling);
  restartPolling();
}
