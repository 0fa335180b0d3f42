// What stands around every page.

import { address } from "../address.js";
import { html, nothing } from "../lib/lit-html.js";
import { logOut, session } from "../session.js";
import { span } from "./time.js";

const SECTIONS = {
  "": "Overview",
  devices: "Devices",
  jobs: "Jobs",
  config: "Configuration",
  history: "History",
  permits: "Permits",
  start: "Start a job",
};

/** @param {Error} error @param {number} loaded */
function cutOff(error, loaded) {
  const others = Object.entries(session()?.members ?? {}).filter(
    ([, host]) => host !== location.host,
  );
  const here = location.pathname + location.search;
  return html`<div class="notice doubtful">
    <strong role="alert">${error.message}</strong>
    ${loaded ? `The values are ${span(Date.now() - loaded)} old.` : null}
    ${others.length ? "Open this page on" : null}
    ${others.map(([name, host]) => html`<a href="https://${host}${here}">${name}</a> `)}
  </div>`;
}

/**
 * @param {{section: string, content: Element, error?: Error, isCutOff: boolean, loaded: number}}
 *   visit
 */
export const frame = ({ section, content, error, isCutOff, loaded }) => html`
  <header>
    <button class="unseen" @click=${() => document.querySelector("main")?.focus()}>
      Skip to the content
    </button>
    <span class="brand">
      <img src="/console/files/icon.svg" alt="" width="24" height="24" />
      Tiebeam <span class="dim">${session()?.cluster}</span>
    </span>
    <nav aria-label="Pages">
      ${Object.entries(SECTIONS).map(
        ([path, name]) =>
          html`<a href=${address(path)} aria-current=${path === section ? "page" : nothing}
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
      (isCutOff
        ? cutOff(error, loaded)
        : html`<p class="notice bad" role="alert">${error.message}</p>`)
    }
    ${content}
    ${loaded || error || !session() ? null : html`<p class="dim" role="status">Loading …</p>`}
  </main>
`;
