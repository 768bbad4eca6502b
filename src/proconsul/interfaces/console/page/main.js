/** The frame around all screens, and the start of the console. docs/how-to/console.md explains how the parts fit. */

import { keepDrawing, patch, redraw } from "./lib/draw.js";
import { html } from "./lib/html.js";
import { followUsedFeeds, refresh } from "./lib/live.js";
import { link, parameter, screenName } from "./lib/route.js";
import { button } from "./parts/controls.js";
import { overlays, showDialog } from "./parts/dialog.js";
import { icon, status } from "./parts/icons.js";
import { agentFeed } from "./parts/reads.js";
import { account, askForTokenOnce } from "./parts/sign-in.js";
import { answered, statePage } from "./parts/states.js";
import { authMethods } from "./screens/auth-methods.js";
import { certificates } from "./screens/certificates.js";
import { configEntries } from "./screens/config-entries.js";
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
import { timeline } from "./screens/timeline.js";
import { tokens } from "./screens/tokens.js";
import { traffic } from "./screens/traffic.js";
import { whatIf } from "./screens/what-if.js";

/** @import {View} from "./lib/html.js" */
/** @import {IconName} from "./parts/icons.js" */
/** @typedef {{name: string, label: string, symbol: IconName, view: () => View}} Screen */

const THEME_ITEM = "proconsul.theme";

/** @type {Record<string, Screen[]>} */
const MENU = {
  Overview: [
    { name: "federation", label: "Federation", symbol: "federation", view: federation },
    { name: "peers", label: "Peers", symbol: "peers", view: peers },
    { name: "timeline", label: "Timeline", symbol: "timeline", view: timeline },
    { name: "path-test", label: "Path test", symbol: "path", view: pathTest },
    { name: "what-if", label: "What if?", symbol: "fork", view: whatIf },
    { name: "servers", label: "Servers", symbol: "server", view: servers },
  ],
  Catalog: [
    { name: "services", label: "Services", symbol: "service", view: services },
    { name: "nodes", label: "Nodes", symbol: "node", view: nodes },
    { name: "keys", label: "Keys", symbol: "folder", view: keys },
    { name: "sessions", label: "Sessions", symbol: "clock", view: sessions },
  ],
  Mesh: [
    { name: "traffic", label: "Traffic", symbol: "pulse", view: traffic },
    { name: "intentions", label: "Intentions", symbol: "arrows", view: intentions },
    { name: "config-entries", label: "Config entries", symbol: "sliders", view: configEntries },
    { name: "certificates", label: "Certificates", symbol: "shield", view: certificates },
  ],
  Access: [
    { name: "machines", label: "Machines", symbol: "chip", view: machines },
    { name: "tokens", label: "Tokens", symbol: "token", view: tokens },
    { name: "policies", label: "Policies", symbol: "file", view: policies },
    { name: "roles", label: "Roles", symbol: "person", view: roles },
    { name: "auth-methods", label: "Auth methods", symbol: "lock", view: authMethods },
  ],
};

function draw() {
  const screen = Object.values(MENU)
    .flat()
    .find(({ name }) => name === screenName());
  const title = `${screen?.label ?? "Not found"} · proconsul`;
  if (document.title !== title) document.title = title;
  askForTokenOnce();
  patch(/** @type {Element} */ (document.getElementById("console")), frame(screen));
  showDialog();
  followUsedFeeds();
}

/** @param {Screen | undefined} screen */
function frame(screen) {
  return html`
    <button class="skip" onclick=${focusScreen}>Skip to the content</button>
    <header class="side">
      <a class="brand" href=${link("federation")}><img src="icon.svg" alt="" />proconsul</a>
      <nav aria-label="Screens">
        ${Object.entries(MENU).map(([group, screens]) => html`<p>${group}</p>${screens.map(menuItem)}`)}
      </nav>
      <div class="account">
        <span role="status">${connection()}</span>
        ${account()}
        <button aria-label="Light or dark" onclick=${switchTheme}>
          ${icon("theme")}<span class="wide">Light or dark</span>
        </button>
      </div>
    </header>
    <main tabindex="-1" aria-label=${screen?.label}>
      <div key=${screenName()} class="stack">${content(screen)}</div>
    </main>
    ${overlays()}`;
}

/** @param {Screen} screen */
function menuItem({ name, label, symbol }) {
  return html`
    <a href=${link(name, { dc: parameter("dc") })} aria-current=${name === screenName() && "page"}>
      ${icon(symbol)}${label}
    </a>`;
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
  document.querySelector("nav [aria-current=page]")?.scrollIntoView({ block: "nearest", inline: "center" });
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
addEventListener("keydown", focusSearch);
addEventListener("resize", redraw);
addEventListener("hashchange", () => {
  draw();
  focusScreen();
});
setInterval(redraw, 1000); // Ages change without an event.
keepDrawing(draw);
