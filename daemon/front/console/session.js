// Login and session handling. The token is in an HttpOnly cookie and is valid only together with
// this origin's key. Tabs share the key and the session through `localStorage`.

import { ROOT, storageKey } from "./address.js";
import { html, render } from "./lib/lit-html.js";
import { beginOidc, hasOidc } from "./oidc.js";
import { codeFields } from "./second-factor.js";

/**
 * @typedef {{user: string, cluster: string, members: Record<string, string>, idle_s: number,
 *   cancels_all: boolean, device_probe_s: number, renewed: number}} Session
 */

/** Request timeout. The slowest device probe takes a minute. */
const TIMEOUT_MS = 70_000;
const STORED_SESSION = storageKey("session");
const STORED_KEY = storageKey("key");
/** The cluster does not say why it refuses a login, so only its form shows a one-time secret. */
const ONE_TIME_SECRET = /^[\w-]{43}$/;
const dialog = document.createElement("dialog");
/** @type {(() => void)[]} */
const loginWaiters = [];
/** @type {Session | undefined} */
let activeSession;
let isRenewing = false;
/**
 * Is set while the login of this user waits for a code.
 * @type {{name: string, enrolment?: import("./second-factor.js").Enrolment} | undefined}
 */
let factor;
/** Aborts this tab's calls on logout. They would be rejected or would create a new key. */
const logoutAbort = new AbortController();

/** @returns {Session | null} */
const storedSession = () => JSON.parse(localStorage.getItem(STORED_SESSION) ?? "null");

/** The session that the displayed data belongs to. */
export const session = () => activeSession;

/** Each request carries it in the header `Tiebeam-Key`. */
export function sessionKey() {
  const key = localStorage.getItem(STORED_KEY) ?? crypto.randomUUID();
  localStorage.setItem(STORED_KEY, key);
  return key;
}

function clearAndReload() {
  document.querySelector("main")?.remove();
  location.reload();
}

/** @param {string} path @param {object} body @param {RequestInit} [options] */
export async function post(path, body, options = {}) {
  /** @type {Promise<Response>} */
  const never = new Promise(() => {});
  const isLoggedOut = () => path === "rpc" && logoutAbort.signal.aborted;
  if (isLoggedOut()) return never;
  const renewedAt = storedSession()?.renewed;
  const response = await fetch(ROOT + path, {
    method: options.method ?? "POST",
    headers: { "Tiebeam-Key": sessionKey(), "Content-Type": "application/json" },
    body: JSON.stringify(body),
    signal: AbortSignal.any([
      AbortSignal.timeout(TIMEOUT_MS),
      ...(path === "rpc" ? [logoutAbort.signal] : []),
      ...(options.signal ? [options.signal] : []),
    ]),
  }).catch(() =>
    isLoggedOut() ? never : Promise.reject(new Error("This node is not responding.")),
  );
  // A delayed 401 for the old token must not end a newer session.
  if (response.status === 401 && storedSession()?.renewed === renewedAt) {
    localStorage.removeItem(STORED_SESSION);
    syncDialog();
  }
  return response;
}

/** @returns {Promise<void>} */
export const whenLoggedIn = () =>
  new Promise((wake) => (activeSession && !dialog.open ? wake() : loginWaiters.push(wake)));

/**
 * Opens or renews a session. Returns an error message, or an empty string on success.
 * @param {object} credentials
 */
async function openSession(credentials) {
  const response = await post("session", credentials).catch(() => null);
  if (response?.status === 428) return askForFactor(credentials, await response.json());
  // The enrolment may have succeeded although its answer was lost.
  if (response?.status === 400 && "totp" in credentials) factor = undefined;
  const reason = response && !response.ok ? await response.text() : "";
  if (reason.startsWith("sign-on is ")) return `S${reason.slice(1).trim()}.`;
  if (response?.status === 401 && "one_time_secret" in credentials)
    return "The one-time secret is wrong, used or expired. An administrator can set a password.";
  if (response?.status === 400 && "one_time_secret" in credentials) return reason;
  if (response?.status === 401 && "verifier" in credentials)
    return "The provider's answer was not accepted. The node's log says why.";
  if (response?.status === 401)
    return "code" in credentials
      ? "This link was already used or has expired. Log in."
      : "The user or the password is wrong.";
  if (!response?.ok) return "This node cannot log you in now. Try again.";
  factor = undefined;
  localStorage.setItem(
    STORED_SESSION,
    JSON.stringify({ ...(await response.json()), renewed: Date.now() }),
  );
  syncDialog();
  return "";
}

/**
 * Adds the field for a code to the form, and returns the message beside it.
 * @param {any} credentials @param {{message?: string, field?: string}} about
 * @returns {Promise<string>}
 */
async function askForFactor({ name, password, one_time_secret }, { message, field }) {
  const input = /** @type {HTMLInputElement} */ (document.getElementById("login-password"));
  if (one_time_secret) input.value = password;
  // Only the master's answer says whether the user must enrol first.
  if (!message) return openSession({ name, password, totp: "" });
  const begun = field === "secret" && (await post("session", { enrol: name }).catch(() => null));
  const kept = factor?.name === name ? factor?.enrolment : undefined;
  factor = { name, enrolment: begun && begun.ok ? await begun.json() : kept };
  return `${message[0].toUpperCase()}${message.slice(1)}.`;
}

/** Opens or closes the login dialog to match the stored session. */
function syncDialog() {
  const now = storedSession();
  // Reload, so that one user's data is never shown to another.
  if (activeSession && (now ? now.user !== activeSession.user : !localStorage.getItem(STORED_KEY)))
    return clearAndReload();
  if (!now) return dialog.open ? undefined : showLogin("");
  activeSession = now;
  dialog.close();
  render(null, dialog);
  loginWaiters.splice(0).forEach((wake) => wake());
}

/** @param {SubmitEvent} event */
async function submit(event) {
  event.preventDefault();
  const form = /** @type {HTMLFormElement} */ (event.target);
  const { name, password, chosen, repeated, totp } = Object.fromEntries(new FormData(form));
  const secret = String(password).trim();
  const isFirst = ONE_TIME_SECRET.test(secret);
  if (isFirst && chosen !== repeated) return showLogin("The new passwords differ.", true);
  if (factor?.name !== name) factor = undefined;
  const code = factor && { totp, secret: factor.enrolment?.secret };
  const message = await openSession(
    isFirst && chosen
      ? { name, password: chosen, one_time_secret: secret }
      : { name, password, ...code },
  );
  if (message && factor) showLogin(message);
  else if (message) showLogin(isFirst && chosen === undefined ? "" : message, isFirst);
}

const newPasswordFields = html`<p class="notice busy" role="status">
    That looks like a one-time secret. Choose your password.
  </p>
  ${Object.entries({ chosen: "New password", repeated: "Repeat it" }).map(
    ([name, label]) =>
      html`<div class="field">
        <label for="login-${name}">${label}</label>
        <input id="login-${name}" name=${name} type="password" autocomplete="new-password" />
      </div>`,
  )}`;

/** @param {string} page @param {boolean} mayMove */
async function singleSignOn(page, mayMove) {
  const send = (/** @type {object} */ body) => post("session", body).catch(() => null);
  const message = await beginOidc(send, page, mayMove);
  if (message) showLogin(message);
}

/** @param {string} code */
function showCode(code) {
  render(
    html`<h2 id="login-title">Code for your terminal</h2>
      <p>Paste it into <code>tiebeam login --sso</code>, if you have just started that yourself.</p>
      <div class="field">
        <label for="login-code">Code</label>
        <input id="login-code" readonly .value=${code} @focus=${selectAll} />
      </div>
      <p class="notice bad">
        Paste it nowhere else, and give it to nobody. Whoever asks for it would log in as you.
      </p>`,
    dialog,
  );
  dialog.showModal();
}

const selectAll = (/** @type {Event} */ event) =>
  /** @type {HTMLInputElement} */ (event.target).select();

const currentPage = () => location.pathname.slice(ROOT.length) + location.search;

/** @param {string} message */
function showLogin(message, isFirst = false) {
  render(
    html`<form @submit=${submit}>
      <h2 id="login-title">Log in to Tiebeam</h2>
      <p class="dim">
        ${activeSession ? "Your session has ended. What you typed is still there." : location.host}
      </p>
      <div class="field">
        <label for="login-name">User</label>
        <input
          id="login-name"
          name="name"
          autocomplete="username"
          autocapitalize="none"
          required
          value=${activeSession?.user ?? ""}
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
      ${isFirst ? newPasswordFields : null}
      ${factor ? codeFields("login-totp", factor.enrolment) : null}
      ${message ? html`<p class="notice bad" role="alert">${message}</p>` : null}
      <div class="row">
        <button class="primary">Log in</button>
        ${
          hasOidc
            ? html`<button type="button" @click=${() => singleSignOn(currentPage(), true)}>
                Single sign-on
              </button>`
            : null
        }
      </div>
    </form>`,
    dialog,
  );
  if (!dialog.open) dialog.showModal();
  if (isFirst) document.getElementById("login-chosen")?.focus();
  document.getElementById("login-totp")?.focus();
}

/** Renews the session on user input only, so that an idle tab expires despite its polling. */
async function renew() {
  const now = storedSession();
  if (!now || isRenewing || Date.now() - now.renewed < Math.min(60_000, now.idle_s * 250)) return;
  isRenewing = true;
  await openSession({});
  isRenewing = false;
}

/** Logs out. Deleting the key makes the cookie useless even if the node cannot revoke the token. */
export async function logOut() {
  logoutAbort.abort();
  isRenewing = true;
  await post("session", {}, { method: "DELETE" }).catch(() => {});
  localStorage.removeItem(STORED_KEY);
  localStorage.removeItem(STORED_SESSION);
  clearAndReload();
}

/**
 * Sets up the login dialog, and resolves once the user is logged in.
 * @param {import("./oidc.js").OidcAnswer} answer
 */
export async function initSession({ proof, error, foreignCode }) {
  dialog.setAttribute("aria-labelledby", "login-title");
  dialog.addEventListener("cancel", (event) => event.preventDefault());
  document.body.append(dialog);
  if (foreignCode) return new Promise(() => showCode(foreignCode));
  dialog.addEventListener("close", syncDialog);
  addEventListener("storage", syncDialog);
  addEventListener("click", renew);
  addEventListener("keydown", renew);
  const fragment = new URLSearchParams(location.hash.slice(1));
  const code = fragment.get("code");
  const movedPage = fragment.get("oidc");
  if (code || movedPage !== null)
    history.replaceState(null, "", location.pathname + location.search);
  const credentials = proof ?? (code && { code });
  const message = error ?? (credentials ? await openSession(credentials) : "");
  if (message) showLogin(message);
  else syncDialog();
  if (movedPage !== null && hasOidc) await singleSignOn(movedPage, false);
  await whenLoggedIn();
}
