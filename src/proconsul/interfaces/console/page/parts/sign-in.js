/** Asks for the token, and shows which one is in use. */

import { ApiError, request, storedToken, storeToken } from "../lib/api.js";
import { relative } from "../lib/format.js";
import { html } from "../lib/html.js";
import { link } from "../lib/route.js";
import { button, textField } from "./controls.js";
import { openDialog } from "./dialog.js";
import { icon } from "./icons.js";
import { ownTokenFeed } from "./reads.js";

/** Set if this tab got its token by a login. Only then does signing out delete the token. */
const LOGIN_ITEM = "proconsul.login";

/** Asks for a token if ACLs are enabled and this tab has not asked before. */
export function askForTokenOnce() {
  const { value, error } = ownTokenFeed();
  if (storedToken() !== null || !(value || error?.isDenied)) return;
  storeToken("");
  askForToken();
}

export function askForToken() {
  openDialog({
    title: "Sign in with a token",
    verb: "Sign in",
    content: () => html`
      <p>The console can do what your token may do. The token is kept until you close this tab.</p>
      <p>After <code>proconsul setup</code>, the first server has a token in <code>/etc/proconsul/tokens/management</code>.
        If it is lost, run <code>proconsul acl recover</code> on a server.
        For a colleague, <code>proconsul acl viewer NAME</code> prints a read-only token.</p>
      <label class="field">Secret ID
        <input name="token" type="password" required pattern="[ -~]+" autocomplete="off" />
      </label>
      <p>${button("Use an auth method", askForJwt)}</p>`,
    submit: ({ token }) => signIn(token.trim()),
  });
}

function askForJwt() {
  openDialog({
    title: "Sign in with an auth method",
    verb: "Sign in",
    content: () => html`
      ${textField("Auth method", "AuthMethod", "", { required: true })}
      <label class="field">JWT<input name="BearerToken" type="password" required autocomplete="off" /></label>`,
    async submit(fields) {
      const { text } = await request("POST", "acl/login", {}, { body: JSON.stringify(fields), token: "" });
      switchTo(JSON.parse(text).SecretID, true);
      return "Signed in.";
    },
  });
}

async function signOut() {
  // The tab must forget the token even if no server answers.
  if (sessionStorage.getItem(LOGIN_ITEM)) {
    await request("POST", "acl/logout", {}, { signal: AbortSignal.timeout(10_000) }).catch(() => {});
  }
  switchTo("");
}

/** @param {string} token */
async function signIn(token) {
  try {
    await request("GET", "acl/token/self", { stale: 1 }, { token });
  } catch (error) {
    // Other errors are accepted, since the console is needed most when servers do not answer.
    if (error instanceof ApiError && error.isDenied) {
      throw new Error("The servers do not know this token. Enter its secret ID, not its accessor ID.");
    }
  }
  switchTo(token);
  return "Signed in.";
}

/**
 * Loads the page anew, to discard everything that the previous token has read.
 * @param {string} token
 */
function switchTo(token, isLogin = false) {
  if (isLogin) sessionStorage.setItem(LOGIN_ITEM, "yes");
  else sessionStorage.removeItem(LOGIN_ITEM);
  storeToken(token);
  location.reload();
}

export function account() {
  const { value, error } = ownTokenFeed();
  if (error?.isWithoutAcls) return html`<span class="wide">${icon("lock")}ACLs are disabled</span>`;
  if (!storedToken()) return button([icon("token"), "Sign in"], askForToken);
  const name = error?.isDenied ? "Unknown token" : value?.Description || value?.AccessorID.slice(0, 8);
  return html`
    <a class="wide" href=${link("tokens", { accessor: "self" })} title="What may my token do?">
      ${icon("person")}<span class="clipped">${name}</span>
    </a>
    ${value?.ExpirationTime && html`<span class="wide">${icon("clock")}Expires ${relative(value.ExpirationTime)}</span>`}
    ${button([icon("token"), "Sign out"], signOut)}`;
}
