// The login. The token lies in a cookie that no script reads, and counts only with this origin's
// key. All tabs share the key, and learn of each other's logins through the same storage.

import { html, render } from "./lib/lit-html.js";

/**
 * @typedef {{user: string, cluster: string, members: Record<string, string>, idle_s: number,
 *   cancels_all: boolean, renewed: number}} Session
 */

/** The longest look at devices takes a minute. */
const ANSWER_MS = 70_000;
const dialog = document.createElement("dialog");
/** @type {(() => void)[]} */
const waiting = [];
/** @type {Session | undefined} */
let shown;
let isRenewing = false;
/** A logout ends this tab's calls, which would be refused or make a new key. */
const leaving = new AbortController();

/** @returns {Session | null} */
const stored = () => JSON.parse(localStorage.getItem("session") ?? "null");

/** The session whose values the page shows. */
export const session = () => shown;

/** @param {string} path @param {object} body @param {RequestInit} [options] */
export async function post(path, body, options = {}) {
  /** @type {Promise<Response>} */
  const never = new Promise(() => {});
  const isLeft = () => path === "rpc" && leaving.signal.aborted;
  if (isLeft()) return never;
  const key = localStorage.getItem("key") ?? crypto.randomUUID();
  localStorage.setItem("key", key);
  const before = stored()?.renewed;
  const answer = await fetch(`/console/${path}`, {
    method: options.method ?? "POST",
    headers: { "Tiebeam-Key": key, "Content-Type": "application/json" },
    body: JSON.stringify(body),
    signal: AbortSignal.any([
      AbortSignal.timeout(ANSWER_MS),
      ...(path === "rpc" ? [leaving.signal] : []),
      ...(options.signal ? [options.signal] : []),
    ]),
  }).catch(() => (isLeft() ? never : Promise.reject(new Error("This member does not answer."))));
  // A late refusal of the old token must not end a newer session.
  if (answer.status === 401 && stored()?.renewed === before) {
    localStorage.removeItem("session");
    follow();
  }
  return answer;
}

/** @returns {Promise<void>} */
export const whenLoggedIn = () =>
  new Promise((wake) => (shown && !dialog.open ? wake() : waiting.push(wake)));

/** Opens or renews a session, and returns why not. @param {object} proof */
async function open(proof) {
  const answer = await post("session", proof).catch(() => null);
  if (answer?.status === 401)
    return "code" in proof ? "This link is used up. Log in." : "The user or the password is wrong.";
  if (!answer?.ok) return "This member cannot log you in now. Try again.";
  localStorage.setItem(
    "session",
    JSON.stringify({ ...(await answer.json()), renewed: Date.now() }),
  );
  follow();
  return "";
}

/** Makes the dialog fit the stored session. */
function follow() {
  const now = stored();
  // Nothing of one user stays on the screen for another.
  if (shown && (now ? now.user !== shown.user : !localStorage.getItem("key")))
    return location.reload();
  if (!now) return dialog.open ? undefined : ask("");
  shown = now;
  dialog.close();
  render(null, dialog);
  waiting.splice(0).forEach((wake) => wake());
}

/** @param {SubmitEvent} event */
async function submit(event) {
  event.preventDefault();
  const why = await open(
    Object.fromEntries(new FormData(/** @type {HTMLFormElement} */ (event.target))),
  );
  if (why) ask(why);
}

/** @param {string} why */
function ask(why) {
  render(
    html`<form @submit=${submit}>
      <h2 id="login-title">Log in to Tiebeam</h2>
      <p class="dim">
        ${shown ? "Your session has ended. What you typed is still there." : location.host}
      </p>
      <div class="field">
        <label for="login-name">User</label>
        <input
          id="login-name"
          name="name"
          autocomplete="username"
          autocapitalize="none"
          required
          value=${shown?.user ?? ""}
        />
      </div>
      <div class="field">
        <label for="login-password">Password</label>
        <input
          id="login-password"
          name="password"
          type="password"
          autocomplete="current-password"
          required
        />
      </div>
      ${why ? html`<p class="notice bad" role="alert">${why}</p>` : null}
      <button class="primary">Log in</button>
    </form>`,
    dialog,
  );
  if (!dialog.open) dialog.showModal();
}

/** Only a person renews a session, so an idle tab ends although it keeps calling. */
async function renew() {
  const now = stored();
  if (!now || isRenewing || Date.now() - now.renewed < Math.min(60_000, now.idle_s * 250)) return;
  isRenewing = true;
  await open({});
  isRenewing = false;
}

/** Without the key the cookie is worthless, also where the member could not end the token. */
export async function logOut() {
  leaving.abort();
  isRenewing = true;
  await post("session", {}, { method: "DELETE" }).catch(() => {});
  localStorage.clear();
  location.reload();
}

/** Resolves with the first login. */
export async function begin() {
  dialog.setAttribute("aria-labelledby", "login-title");
  dialog.addEventListener("cancel", (event) => event.preventDefault());
  dialog.addEventListener("close", follow);
  document.body.append(dialog);
  addEventListener("storage", follow);
  addEventListener("click", renew);
  addEventListener("keydown", renew);
  const code = new URLSearchParams(location.hash.slice(1)).get("code");
  if (code) history.replaceState(null, "", location.pathname + location.search);
  const why = code ? await open({ code }) : "";
  if (why) ask(why);
  else follow();
  await whenLoggedIn();
}
