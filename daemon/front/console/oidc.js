// Login by OpenID Connect. The tab keeps the PKCE verifier while it is away at the provider.

import { ROOT, storageKey } from "./address.js";

const PENDING = storageKey("oidc");

export const hasOidc = document.documentElement.dataset.oidc === "true";

/** @param {Uint8Array} bytes */
const base64url = (bytes) =>
  btoa(String.fromCharCode(...bytes))
    .replaceAll("+", "-")
    .replaceAll("/", "_")
    .replaceAll("=", "");

/**
 * Leaves for the provider, or returns an error message.
 * @param {(body: object) => Promise<Response | null>} send
 * @param {string} page the page to open afterwards, below the console's root
 * @param {boolean} mayMove whether the login may start again at the cluster's public URL
 */
export async function beginOidc(send, page, mayMove) {
  const verifier = base64url(crypto.getRandomValues(new Uint8Array(32)));
  const digest = await crypto.subtle.digest("SHA-256", new TextEncoder().encode(verifier));
  const challenge = base64url(new Uint8Array(digest));
  const response = await send({ challenge });
  if (!response?.ok) return (await response?.text()) ?? "This node is not responding.";
  const { url, redirect_uri } = await response.json();
  if (new URL(redirect_uri).href === location.origin + ROOT) {
    sessionStorage.setItem(PENDING, JSON.stringify({ challenge, verifier, redirect_uri, page }));
    location.assign(url);
  } else if (mayMove) {
    // The verifier must be stored on the origin to which the provider sends the browser back.
    location.assign(`${redirect_uri}#${new URLSearchParams({ oidc: page })}`);
  } else {
    return `Single sign-on works only at ${redirect_uri}`;
  }
  return "";
}

/**
 * `foreignCode` is for a login that this tab has not begun, such as that of `tiebeam login --sso`.
 * @typedef {{proof?: object, error?: string, foreignCode?: string}} OidcAnswer
 */

/**
 * Takes the provider's answer out of the address, and puts the wanted page there.
 * @returns {OidcAnswer}
 */
export function takeOidcAnswer() {
  const query = new URLSearchParams(location.search);
  const code = query.get("code");
  if (location.pathname !== ROOT || !query.has("state") || !(code || query.has("error"))) return {};
  const pending = JSON.parse(sessionStorage.getItem(PENDING) ?? "null");
  const isOwn = pending?.challenge === query.get("state");
  sessionStorage.removeItem(PENDING);
  history.replaceState(null, "", ROOT + (isOwn ? pending.page : ""));
  if (code && !isOwn) return { foreignCode: code };
  if (code)
    return { proof: { code, verifier: pending.verifier, redirect_uri: pending.redirect_uri } };
  // Anybody can write a link, so its text is shown only for a login that this tab has begun.
  const reason = isOwn ? `: ${query.get("error_description") ?? query.get("error")}` : ".";
  return { error: `The provider has refused the login${reason}` };
}
