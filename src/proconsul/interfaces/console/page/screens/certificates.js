/** Everything that expires, soonest first; who signed whom; and how far a rotation of the mesh's root has come. */

import { count, date, relative, title } from "../lib/format.js";
import { html } from "../lib/html.js";
import { poll } from "../lib/live.js";
import { link, parameter } from "../lib/route.js";
import { picker, searchBox, searched } from "../parts/controls.js";
import { status } from "../parts/icons.js";
import { anchor, card, heading, notice, remedy } from "../parts/layout.js";
import { OPERATOR_READ } from "../parts/reads.js";
import { answered, gapNotices, statePage } from "../parts/states.js";
import { table } from "../parts/table.js";

/** @import {CertificatesReport, Expiring, RootRotation} from "../../types/api.js" */
/** @import {View} from "../lib/html.js" */
/** @import {Tone} from "../parts/icons.js" */

const AUTHORITIES = ["agent-ca", "mesh-root", "mesh-intermediate"];
/** @type {Record<string, Tone>} */
const TONES = { ok: "good", "ends-soon": "warn", expired: "bad", "not-yet-valid": "bad", retired: "unknown" };

export function certificates() {
  return [
    heading("Certificates", "Everything that expires, in all datacenters, soonest first."),
    answered(poll("internal/certificates", {}, { everyMs: 3000 }), OPERATOR_READ, overview),
  ];
}

/** @param {CertificatesReport} report */
function overview({ Certificates, Rotation, Gaps }) {
  if (!Certificates.length && !Gaps.length)
    return statePage("shield", "Nothing expires", "Neither TLS nor the mesh is in use.");
  const rotation = html`<ul class="rows">${Rotation.map(progress)}</ul>`;
  return html`
    ${gapNotices(Gaps)}
    ${warnings(Certificates)}
    <div class="with-aside">
      ${certificateList(Certificates)}
      <div class="stack">
        ${Rotation.length > 0 && card("Rotation of the mesh's root", rotation)}
        ${card(
          "Who signed whom",
          html`<div class="padded">${tree(
            Map.groupBy(Certificates, (row) => row.SignedBy),
            "",
          )}</div>`,
        )}
      </div>
    </div>`;
}

/**
 * Returns one notice for each kind that needs attention. Tokens are meant to expire.
 * @param {Expiring[]} all
 */
function warnings(all) {
  const urgent = all.filter((row) => !["ok", "retired"].includes(row.Status) && row.Kind !== "token");
  return [...Map.groupBy(urgent, (row) => row.Kind).values()].map(([first, ...others]) => {
    const verb = first.Status === "expired" ? "expired" : "expires";
    const fault = first.Status === "not-yet-valid" ? "is not yet valid" : `${verb} ${relative(first.ValidUntil)}`;
    const rest = others.length ? `, followed by ${count(others.length, "other")} of its kind` : "";
    return notice(TONES[first.Status], `${first.Name} ${fault}${rest}`, remedy(first.Problem?.Steps));
  });
}

/** @param {Expiring[]} all */
function certificateList(all) {
  const kind = parameter("kind");
  /** @type {[string, string][]} */
  const kinds = [...new Set(all.map(({ Kind }) => Kind))].sort().map((name) => [name, title(name)]);
  const matching = searched(all, (row) => [row.Name, row.SignedBy, ...row.Datacenters, ...row.Holders].join(" "));
  return html`
    <section class="card">
      <header class="filters">
        ${searchBox("Search names, holders and signers")}
        ${picker("Kind", "kind", [["", "All kinds"], ...kinds])}
      </header>
      ${table(
        "Certificates",
        matching.filter((row) => !kind || row.Kind === kind),
        [
          { name: "Expires", width: "150px", cell: expiry },
          { name: "Name", cell: ({ Name }) => html`<div class="clipped" title=${Name}>${Name}</div>` },
          { name: "Kind", kind: "wide", width: "145px", cell: (row) => title(row.Kind) },
          { name: "Held by", kind: "wide", cell: holders },
        ],
      )}
    </section>`;
}

/** @param {Expiring} certificate */
function expiry({ Status, ValidUntil }) {
  const text = Status === "retired" ? "Retired" : relative(ValidUntil);
  return status(TONES[Status], html`<time datetime=${ValidUntil} title=${date(ValidUntil)}>${text}</time>`);
}

/** @param {Expiring} certificate */
function holders({ Holders, HolderCount, Datacenters }) {
  const names = (HolderCount ? Holders : Datacenters).join(", ");
  return html`<div class="muted clipped" title=${names}>${HolderCount > 1 ? count(HolderCount, "agent") : names}</div>`;
}

/** @param {RootRotation} rotation */
function progress({ Datacenter, ActiveRoot, FollowsPrimary, Leaves, Renewed, Done }) {
  let state = Done ? status("good", "Up to date") : status("warn", "Renewing");
  if (!Done && Renewed === Leaves) state = status("unknown", "Not all leaves are known");
  if (FollowsPrimary === false) state = status("warn", "Has an old root");
  if (FollowsPrimary === null) state = status("unknown", "Primary is silent");
  return html`
    <li>
      <div class="spread"><strong>${Datacenter}</strong>${state}</div>
      <progress value=${Leaves ? Renewed / Leaves : Number(Done)} aria-label="Renewed in ${Datacenter}" />
      <p class="muted">${Renewed} of ${Leaves} leaves under the root <span class="mono">${ActiveRoot}</span></p>
    </li>`;
}

/**
 * Returns the authorities that `signer` has signed, each with those below it.
 * @param {Map<string, Expiring[]>} bySigner
 * @param {string} signer It is "" for the roots.
 * @returns {View}
 */
function tree(bySigner, signer) {
  const authorities = bySigner.get(signer)?.filter(({ Kind }) => AUTHORITIES.includes(Kind)) ?? [];
  return (
    authorities.length > 0 &&
    html`
    <ul class="tree">
      ${authorities.map(
        ({ ID, Kind, Name, Status, Datacenters }) => html`
        <li>
          <strong title=${Name}>
            ${status(TONES[Status], signer ? `Intermediate of ${Datacenters.join(", ")}` : title(Kind))}
          </strong>
          <p class="muted indented">
            <span class="mono">${ID}</span>${Status === "retired" && " · retired"} ·
            ${anchor(link("certificates", { q: ID }), `signed ${bySigner.get(ID)?.length ?? 0}`)}
          </p>
          ${tree(bySigner, ID)}
        </li>`,
      )}
    </ul>`
  );
}
