// The layout shared by all pages: header, navigation and error banner.

import { ROOT, pageUrl } from "../address.js";
import { html, nothing } from "../lib/lit-html.js";
import { logOut, session } from "../session.js";
import { formatDuration } from "./time.js";
import { unconfirmedChanges } from "./unconfirmed.js";

const SECTIONS = {
  "": "Overview",
  databases: "Databases",
  devices: "Devices",
  firmware: "Firmware",
  jobs: "Jobs",
  schedules: "Schedules",
  config: "Configuration",
  templates: "Templates",
  files: "Files",
  history: "History",
  access: "Access",
  start: "Start a job",
};

/** @param {Error} error @param {number} loadedAt */
function disconnectedBanner(error, loadedAt) {
  const otherNodes = Object.entries(session()?.members ?? {}).filter(
    ([, host]) => host !== location.host,
  );
  const currentPath = `/console/${location.pathname.slice(ROOT.length)}${location.search}`;
  return html`<div class="notice doubtful">
    <strong role="alert">${error.message}</strong>
    ${loadedAt ? `The values are ${formatDuration(Date.now() - loadedAt)} old.` : null}
    ${otherNodes.length ? "Open this page on" : null}
    ${otherNodes.map(([name, host]) => html`<a href="https://${host}${currentPath}">${name}</a> `)}
  </div>`;
}

/**
 * @param {{section: string, content: Element, error?: Error, isDisconnected: boolean,
 *   loadedAt: number}} visit
 */
export const frame = ({ section, content, error, isDisconnected, loadedAt }) => html`
  <header>
    <button class="unseen" @click=${() => document.querySelector("main")?.focus()}>
      Skip to the content
    </button>
    <span class="brand">
      <img src="${ROOT}files/icon.svg" alt="" width="24" height="24" />
      Tiebeam <span class="dim">${session()?.cluster}</span>
    </span>
    <nav aria-label="Pages">
      ${Object.entries(SECTIONS).map(
        ([path, name]) =>
          html`<a href=${pageUrl(path)} aria-current=${path === section ? "page" : nothing}
            >${name}</a
          >`,
      )}
    </nav>
    ${
      session()
        ? html`<span class="account"
            >${session()?.user} <button @click=${logOut}>Log out</button></span
          >`
        : null
    }
  </header>
  <main tabindex="-1">
    ${
      error &&
      (isDisconnected
        ? disconnectedBanner(error, loadedAt)
        : html`<p class="notice bad" role="alert">${error.message}</p>`)
    }
    ${unconfirmedChanges} ${content}
    ${loadedAt || error || !session() ? null : html`<p class="dim" role="status">Loading …</p>`}
  </main>
`;
