/** Asks for the token, and shows which one is in use. */

import { ApiError, hasSessionEnded, request, storedToken, storeToken } from "../lib/api.js";
import { relative } from "../lib/format.js";
import { html } from "../lib/html.js";
import { link } from "../lib/route.js";
import { button, textField } from "./controls.js";
import { copyable } from "./copy.js";
import { explained, openDialog } from "./dialog.js";
import { icon } from "./icons.js";
import { notice, prose } from "./layout.js";
import { ownTokenFeed } from "./reads.js";
import { hasUnsaved, reloadAndDiscard, unsavedNotice } from "./unsaved.js";

/** Set if this tab got its token by a login. Only then does signing out delete the token. */
const LOGIN_ITEM = "proconsul.login";
/** Set while this tab is at the identity provider. It has the nonce, without which the code is useless. */
const PENDING_ITEM = "proconsul.sign-in";
const OUTDATED = "This return from the provider is outdated, or belongs to another tab, so it has signed nobody in.";

/** Returns the address to which the provider sends people back. */
export function redirectAddress() {
  return location.origin + location.pathname;
}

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
    isDisposable: true,
    content: () => html`
      ${unsavedNotice()}
      <p>${button("Continue with your provider", () => leaveForProvider("").catch(askForProvider))}</p>
      <p>The console can do what your token may do. The token is kept until you close this tab.</p>
      <p>After <code>proconsul setup</code>, the first server has a token in <code>/etc/proconsul/tokens/management</code>.
        If it is lost, run <code>proconsul acl recover</code> on a server.
        For a colleague, <code>proconsul acl viewer NAME</code> prints a read-only token.</p>
      <label class="field">Secret ID
        <input name="token" type="password" required pattern="[ -~]+" autocomplete="off" autofocus />
      </label>
      <p>${button("Use an auth method", askForJwt)}</p>`,
    submit: ({ token }) => signIn(token.trim()),
  });
}

function askForJwt() {
  openDialog({
    title: "Sign in with an auth method",
    verb: "Sign in",
    isDisposable: true,
    content: () => html`
      ${textField("Auth method", "AuthMethod", "", { required: true })}
      <label class="field">JWT<input name="BearerToken" type="password" required autocomplete="off" /></label>`,
    async submit(fields) {
      const { text } = await request("POST", "acl/login", {}, { body: JSON.stringify(fields), token: "" });
      return switchTo(JSON.parse(text).SecretID, true);
    },
  });
}

/**
 * Says why a sign-in has failed, and offers another attempt.
 * @param {unknown} error
 */
function askForProvider(error) {
  openDialog({
    title: "Sign in with your provider",
    verb: "Try again",
    isDisposable: true,
    content: () => html`
      ${notice("bad", prose(explained(error)))}
      ${textField("Auth method", "AuthMethod", "", { hint: "Needed only if there are several" })}`,
    submit: ({ AuthMethod }) => leaveForProvider(AuthMethod).then(() => ""),
  });
}

/** @param {string} AuthMethod It may be "" if only one has the type oidc. */
async function leaveForProvider(AuthMethod) {
  const ClientNonce = crypto.getRandomValues(new Uint32Array(8)).join("-");
  const body = JSON.stringify({ AuthMethod, ClientNonce, RedirectURI: redirectAddress() });
  const { text } = await request("POST", "acl/oidc/auth-url", {}, { body, token: "" });
  const url = new URL(JSON.parse(text).AuthURL);
  if (!/^https?:$/.test(url.protocol)) throw new Error("The provider's address is not an HTTP URL.");
  const pending = { AuthMethod, ClientNonce, State: url.searchParams.get("state"), screen: location.hash };
  sessionStorage.setItem(PENDING_ITEM, JSON.stringify(pending));
  location.assign(url);
}

/** Gets the token if the provider has sent this tab back. A stranger's code is not used, nor is his text shown. */
export async function finishSignIn() {
  const returned = new URLSearchParams(location.search);
  if (!["state", "code", "error"].some((name) => returned.has(name))) return;
  const { screen = "", ...pending } = JSON.parse(sessionStorage.getItem(PENDING_ITEM) ?? "{}");
  history.replaceState(null, "", location.pathname + screen);
  try {
    if (!pending.State || returned.get("state") !== pending.State) throw new Error(OUTDATED);
    sessionStorage.removeItem(PENDING_ITEM);
    const Code = returned.get("code");
    if (!Code) {
      const reason = [returned.get("error"), returned.get("error_description")].filter(Boolean).join(": ");
      throw new Error(`The provider has refused the sign-in: ${reason}`);
    }
    const body = JSON.stringify({ ...pending, Code });
    const { text } = await request("POST", "acl/oidc/callback", {}, { body, token: "" });
    await switchTo(JSON.parse(text).SecretID, true);
  } catch (error) {
    storeToken(storedToken() ?? ""); // Otherwise the first question for a token would replace the reason.
    askForProvider(error);
  }
}

function askToSignOut() {
  const submit = () => switchTo("");
  if (!hasUnsaved()) return submit();
  return openDialog({ title: "Sign out?", verb: "Sign out", destroys: true, content: unsavedNotice, submit });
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
  return switchTo(token);
}

/**
 * Replaces the token of this tab, and deletes the previous one if it came from a login.
 * If that fails, the user chooses between another attempt and leaving it valid.
 * @param {string} token
 * @returns {Promise<"">} There is nothing to announce, since the page is loaded anew.
 */
async function switchTo(token, isLogin = false) {
  function finish() {
    if (isLogin) sessionStorage.setItem(LOGIN_ITEM, "yes");
    else sessionStorage.removeItem(LOGIN_ITEM);
    storeToken(token);
    reloadAndDiscard(); // Nothing may stay that the previous token has read.
  }
  if (token && token === storedToken()) return "";
  try {
    if (sessionStorage.getItem(LOGIN_ITEM)) await logOut();
    finish();
  } catch (error) {
    const accessor = ownTokenFeed().value?.AccessorID;
    openDialog({
      title: "Your token may still be valid",
      verb: "Try again",
      content: () => html`
        ${notice("bad", "The servers have not confirmed that it is deleted", prose(explained(error)))}
        <p>If this tab only forgets it, it stays valid until it expires or somebody deletes it.</p>
        ${accessor && copyable(`proconsul acl token delete -accessor-id ${accessor}`)}
        <p>${button("Only forget it", finish, "danger")}</p>`,
      submit: () => switchTo(token, isLogin),
    });
  }
  return "";
}

async function logOut() {
  try {
    await request("POST", "acl/logout", {}, { signal: AbortSignal.timeout(10_000) });
  } catch (error) {
    if (!(error instanceof ApiError && error.isSessionOver)) throw error;
  }
}

export function account() {
  const { value, error } = ownTokenFeed();
  if (error?.isWithoutAcls) return html`<span class="wide">${icon("lock")}ACLs are disabled</span>`;
  if (!storedToken() || hasSessionEnded()) return button([icon("token"), "Sign in"], askForToken);
  const name = error?.isDenied ? "Unknown token" : value?.Description || value?.AccessorID.slice(0, 8);
  return html`
    <a class="wide" href=${link("tokens", { accessor: "self" })} title="What may my token do?">
      ${icon("person")}<span class="clipped">${name}</span>
    </a>
    ${value?.ExpirationTime && html`<span class="wide">${icon("clock")}Expires ${relative(value.ExpirationTime)}</span>`}
    ${button([icon("token"), "Sign out"], askToSignOut)}`;
}
