// The layout shared by all pages: header, sidebar, breadcrumb and error banner.

import { ROOT, pageUrl } from "../address.js";
import { html, nothing } from "../lib/lit-html.js";
import { logOut, session } from "../session.js";
import { problemCount } from "./health.js";
import { escapeInvisible } from "./json.js";
import { searchField } from "./search.js";
import { formatDuration, isUtc, switchZone } from "./time.js";
import { unconfirmedChanges } from "./unconfirmed.js";
import { menu, pageLink } from "./widgets.js";
import { unescapeKey } from "./words.js";

/** @type {Record<string, Record<string, string>>} */
const GROUPS = {
  "": { "": "Overview" },
  Cluster: { nodes: "Nodes", databases: "Databases", devices: "Devices", firmware: "Firmware" },
  Configuration: { config: "Values", templates: "Templates", files: "Files" },
  Activity: { jobs: "Jobs", approvals: "Approvals", schedules: "Schedules", history: "History" },
  Settings: { access: "Access", feeds: "Feeds", plugins: "Plug-ins" },
};

/** @param {string} section */
function sidebar(section) {
  /** @param {[string, string]} page */
  const link = ([path, name]) =>
    html`<a href=${pageUrl(path)} aria-current=${path === section ? "page" : nothing}>
      ${name}
      ${problemCount(path) ? html`<span class="badge bad">${problemCount(path)}<span class="unseen"> not ok</span></span>` : null}
    </a>`;
  return html`<nav id="pages" aria-label="Pages">
    ${Object.entries(GROUPS).map(([group, pages]) => html`<div>${group && html`<p>${group}</p>`}${Object.entries(pages).map(link)}</div>`)}
  </nav>`;
}

/** @param {string} section @param {string} rest */
function breadcrumb(section, rest) {
  const all = [
    ...Object.entries(GROUPS),
    ...Object.entries({
      "": { search: "Search" },
      Activity: { start: "Job catalogue" },
      Settings: { permits: "Access" },
    }),
  ];
  const [group, pages] = all.find(([, pages]) => Object.hasOwn(pages, section)) ?? [];
  const path = [section, ...(section === "config" ? rest.split("/") : [rest]).filter(Boolean)];
  const crumbs = path.map((name, at) => {
    const text = at ? unescapeKey(name) : (Reflect.get(pages ?? {}, name) ?? name);
    return html` /
    ${at === path.length - 1 ? escapeInvisible(text) : pageLink(path.slice(0, at + 1).join("/"), text)}`;
  });
  return html`<nav class="breadcrumb" aria-label="Breadcrumb">
    ${group || session()?.cluster}${crumbs}
  </nav>`;
}

/** @param {Event} event */
function toggleSidebar({ currentTarget }) {
  const button = /** @type {Element} */ (currentTarget);
  button.ariaExpanded = String(button.ariaExpanded !== "true");
}

const account = () =>
  html`${searchField}
    <a class="button whole" href=${pageUrl("start")}>Start a job</a>
    <span class="account">
      ${menu(
        session()?.user,
        html`<button @click=${switchZone}>Show times in ${isUtc ? "the local zone" : "UTC"}</button>
          <button @click=${logOut}>Log out</button>`,
      )}
    </span>`;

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
 * @param {{section: string, rest: string, content: Element, error?: Error, isDisconnected: boolean,
 *   loadedAt: number}} visit
 */
export const frame = ({ section, rest, content, error, isDisconnected, loadedAt }) => html`
  <header>
    <button class="unseen" @click=${() => document.querySelector("main")?.focus()}>
      Skip to the content
    </button>
    <span class="brand">
      <img src="${ROOT}files/icon.svg" alt="" width="24" height="24" />
      Tiebeam <span class="dim">${session()?.cluster}</span>
    </span>
    ${session() ? account() : null}
    <button aria-controls="pages" aria-expanded="false" @click=${toggleSidebar}>Menu</button>
  </header>
  ${sidebar(section)}
  <main tabindex="-1">
    ${
      error &&
      (isDisconnected
        ? disconnectedBanner(error, loadedAt)
        : html`<p class="notice bad" role="alert">${error.message}</p>`)
    }
    ${unconfirmedChanges} ${breadcrumb(section, rest)} ${content}
    ${loadedAt || error || !session() ? null : html`<p class="dim" role="status">Loading …</p>`}
  </main>
`;
