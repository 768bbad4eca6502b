/** The form that asks whether one service may call another. */

import { html } from "../lib/html.js";
import { poll } from "../lib/live.js";
import { choose, link, parameter } from "../lib/route.js";
import { submitted, textField } from "../parts/controls.js";
import { splitSide } from "../parts/intention-names.js";
import { notice, shortcut } from "../parts/layout.js";
import { answered, loading } from "../parts/states.js";

/** @import {Feed} from "../lib/live.js" */
/** @import {NameMistake} from "../../types/api.js" */

const SIDE_OF_CALL = { required: true, hint: "web, or dc:SITE/web" };

export function trial() {
  const [source, destination] = [parameter("source"), parameter("destination")];
  return html`
    <form class="card inline" onsubmit=${(/** @type {SubmitEvent} */ event) => choose(submitted(event))}>
      ${textField("May this service", "source", source, SIDE_OF_CALL)}
      ${textField("call this one?", "destination", destination, SIDE_OF_CALL)}
      <button>Try</button>
    </form>
    ${source && destination && verdict(source, destination)}`;
}

/** @param {string} source @param {string} destination */
function verdict(source, destination) {
  const [from, to] = [splitSide(source), splitSide(destination)];
  if (/[.@]/.test(from.name + to.name)) {
    /** @type {Feed<NameMistake[]>} */
    const mistakes = poll("internal/intentions/mistakes", { source: from.name, destination: to.name });
    if (mistakes.value?.length) return notice("warn", "No such service", mistakes.value[0].Reason);
    if (!(mistakes.value || mistakes.error)) return loading();
  }
  const feed = poll("connect/intentions/check", { source, destination, requests: "true" });
  const test = shortcut(link("path-test", { from: pathEnd(from), to: pathEnd(to) }), "Test the whole path");
  return answered(feed, "`service:read` for the destination", ({ Allowed, Access }) => {
    if (Access === "depends") return notice("warn", "It depends on the HTTP request", test);
    if (Allowed || Access === "allow") return notice("good", `${source} may call ${destination}`, test);
    return notice("bad", `${source} may not call ${destination}`, test);
  });
}

/** @param {{name: string, site: string}} side */
function pathEnd({ name, site }) {
  return site && !site.startsWith("@") ? `service:${name}@${site}` : `service:${name}`;
}
