/** The frame around all screens, and the start of the console. ../__init__.py explains how the parts fit. */

import { hasSessionEnded } from "./lib/api.js";
import { keepDrawing, patch, redraw } from "./lib/draw.js";
import { html } from "./lib/html.js";
import { followUsedFeeds, refresh } from "./lib/live.js";
import { link, parameter, screenName } from "./lib/route.js";
import { button } from "./parts/controls.js";
import { overlays, showDialog } from "./parts/dialog.js";
import { icon, status } from "./parts/icons.js";
import { isDeciding, mayOpen } from "./parts/permissions.js";
import { agentFeed } from "./parts/reads.js";
import { account, askForTokenOnce, finishSignIn } from "./parts/sign-in.js";
import { answered, sessionEnded, statePage } from "./parts/states.js";
import { guardUnsaved } from "./parts/unsaved.js";
import { authMethods } from "./screens/auth-methods.js";
import { certificates } from "./screens/certificates.js";
import { configEntries } from "./screens/config-entries.js";
import { connections } from "./screens/connections.js";
import { devices } from "./screens/devices.js";
import { edge } from "./screens/edge.js";
import { federation } from "./screens/federation.js";
import { intentions } from "./screens/intentions.js";
import { keys } from "./screens/keys.js";
import { machines } from "./screens/machines.js";
import { nodes } from "./screens/nodes.js";
import { pathTest } from "./screens/path-test.js";
import { peers } from "./screens/peers.js";
import { policies, roles } from "./screens/policies.js";
import { servers } from "./screens/servers.js";
import { services } from "./screens/services.js";
import { sessions } from "./screens/sessions.js";
import { findingHistory } from "./screens/history.js";
import { tokens } from "./screens/tokens.js";
import { traffic } from "./screens/traffic.js";
import { whatIf } from "./screens/what-if.js";

/** @import {View} from "./lib/html.js" */
/** @import {IconName} from "./parts/icons.js" */
/** @typedef {{name: string, label: string, view: () => View}} Screen */
/** @typedef {{label: string, symbol: IconName, screens: Screen[]}} Section An entry of the menu, with its tabs. */

const THEME_ITEM = "proconsul.theme";

/** @type {Section[]} */
const MENU = [
  {
    label: "Overview",
    symbol: "federation",
    screens: [
      { name: "federation", label: "Federation", view: federation },
      { name: "peers", label: "Peers", view: peers },
      { name: "history", label: "History", view: findingHistory },
      { name: "connections", label: "Connections", view: connections },
    ],
  },
  {
    label: "Services",
    symbol: "service",
    screens: [
      { name: "services", label: "Services", view: services },
      { name: "devices", label: "Devices", view: devices },
      { name: "edge", label: "Edge", view: edge },
    ],
  },
  { label: "Traffic", symbol: "pulse", screens: [{ name: "traffic", label: "Traffic", view: traffic }] },
  {
    label: "Machines",
    symbol: "server",
    screens: [
      { name: "machines", label: "Machines", view: machines },
      { name: "nodes", label: "Nodes", view: nodes },
      { name: "servers", label: "Servers", view: servers },
    ],
  },
  {
    label: "Mesh",
    symbol: "arrows",
    screens: [
      { name: "intentions", label: "Intentions", view: intentions },
      { name: "config-entries", label: "Config entries", view: configEntries },
      { name: "certificates", label: "Certificates", view: certificates },
    ],
  },
  {
    label: "Troubleshoot",
    symbol: "path",
    screens: [
      { name: "path-test", label: "Path test", view: pathTest },
      { name: "what-if", label: "What if?", view: whatIf },
    ],
  },
  {
    label: "Key-value",
    symbol: "folder",
    screens: [
      { name: "keys", label: "Keys", view: keys },
      { name: "sessions", label: "Sessions", view: sessions },
    ],
  },
  {
    label: "Access",
    symbol: "token",
    screens: [
      { name: "tokens", label: "Tokens", view: tokens },
      { name: "policies", label: "Policies", view: policies },
      { name: "roles", label: "Roles", view: roles },
      { name: "auth-methods", label: "Auth methods", view: authMethods },
    ],
  },
];
const SCREENS = MENU.flatMap(({ screens }) => screens);

function draw() {
  const screen = screenName()
    ? SCREENS.find(({ name }) => name === screenName())
    : (SCREENS.find(isOffered) ?? SCREENS[0]);
  const title = `${screen?.label ?? "Not found"} · proconsul`;
  if (document.title !== title) document.title = title;
  askForTokenOnce();
  patch(/** @type {Element} */ (document.getElementById("console")), frame(screen));
  showDialog();
  followUsedFeeds();
}

/** @param {Screen | undefined} screen */
function frame(screen) {
  const section = screen && MENU.find(({ screens }) => screens.includes(screen));
  const shown = [
    section && tabs(section, screen),
    html`<div key=${screen?.name} class="stack">${content(screen)}</div>`,
  ];
  return html`
    <button class="skip" onclick=${focusScreen}>Skip to the content</button>
    <header class="side">
      <a class="brand" href=${link("")}><img src="icon.svg" alt="" />proconsul</a>
      <nav class="menu" aria-label="Menu">${MENU.map((each) => menuItem(each, each === section))}</nav>
      <div class="account">
        <span role="status">${connection()}</span>
        ${account()}
        <button aria-label="Light or dark" onclick=${switchTheme}>
          ${icon("theme")}<span class="wide">Light or dark</span>
        </button>
      </div>
    </header>
    <main tabindex="-1" aria-label=${screen?.label} data-deciding=${isDeciding()}>${shown}</main>
    ${overlays()}`;
}

/** @param {Screen} screen */
function isOffered({ name }) {
  return !hasSessionEnded() && mayOpen(name);
}

/** @param {Screen} screen */
function addressOf({ name }) {
  return link(name, { dc: parameter("dc") });
}

/** @param {Section} section @param {boolean} isCurrent */
function menuItem({ label, symbol, screens }, isCurrent) {
  const [first, second] = screens.filter(isOffered);
  const text = second ? label : first?.label;
  return first && html`<a href=${addressOf(first)} aria-current=${isCurrent}>${icon(symbol)}${text}</a>`;
}

/** @param {Section} section @param {Screen} current */
function tabs({ screens }, current) {
  const offered = screens.filter(isOffered);
  const tab = (/** @type {Screen} */ screen) => html`
    <a key=${screen.name} href=${addressOf(screen)} aria-current=${screen === current && "page"}>${screen.label}</a>`;
  return offered.length > 1 && html`<nav class="tabs" aria-label="Screens">${offered.map(tab)}</nav>`;
}

function connection() {
  const { value, error } = agentFeed();
  if (error) return status("bad", "No agent");
  return value
    ? status("good", html`Live<span class="wide"> from ${value.Datacenter}</span>`)
    : status("unknown", "Connecting");
}

/** @param {Screen | undefined} screen */
function content(screen) {
  if (hasSessionEnded()) return sessionEnded();
  if (!screen) return statePage("search", "There is no such screen", "Choose one from the menu.");
  if (!agentFeed().value) return answered(agentFeed(), "access to `/v1/internal/console`", screen.view);
  try {
    return screen.view();
  } catch (error) {
    reportError(error);
    const text = `This is a fault of the console. Please report it: ${error}`;
    return statePage(
      "bad",
      "This screen cannot be shown",
      text,
      button("Reload", () => location.reload()),
    );
  }
}

function focusScreen() {
  document.querySelector("main")?.focus({ preventScroll: true });
  scrollTo(0, 0);
}

function switchTheme() {
  const { style } = document.documentElement;
  const isDark = style.colorScheme ? style.colorScheme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  style.colorScheme = isDark ? "light" : "dark";
  localStorage.setItem(THEME_ITEM, style.colorScheme);
}

/** @param {KeyboardEvent} event */
function focusSearch(event) {
  const search = document.querySelector("input[type=search]");
  const isTyping = document.activeElement?.matches("input, textarea, select");
  if (event.key !== "/" || isTyping || !(search instanceof HTMLElement)) return;
  event.preventDefault();
  search.focus();
}

document.documentElement.style.colorScheme = localStorage.getItem(THEME_ITEM) ?? "";
document.addEventListener("visibilitychange", refresh);
addEventListener("beforeunload", guardUnsaved);
addEventListener("keydown", focusSearch);
addEventListener("resize", redraw);
addEventListener("hashchange", () => {
  draw();
  focusScreen();
});
setInterval(redraw, 1000); // Ages change without an event.
finishSignIn().then(() => keepDrawing(draw));
