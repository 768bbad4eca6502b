/** The types that the console derives from those of the API, and its own. Only `tsc` uses this folder. */

import type { ACLToken, KVPair, MeasuredCall, MeasuredService, Finding, ServiceConfigEntry } from "./api.js";

/** `Flags` is decoded as text, since numbers of JavaScript have fewer than 64 bits. */
export type KeyEntry = Pick<KVPair, "Key" | "Value" | "Session" | "ModifyIndex"> & { Flags: string };

/** The fields that all kinds have. A new entry has no indexes. */
export type ConfigEntry = { Kind: string; Name: string } & Partial<
  Pick<ServiceConfigEntry, "CreateIndex" | "ModifyIndex">
>;

/** The sources of the permissions of a token or a role. */
export type Grants = Pick<
  ACLToken,
  "Policies" | "Roles" | "ServiceIdentities" | "NodeIdentities" | "TemplatedPolicies"
>;

/** One result of a query to Prometheus. */
export interface Sample {
  metric: Record<string, string>;
  value: [time: number, value: string];
}

/** Rates are per second, and percentiles are in milliseconds. docs/how-to/monitoring.md#see-the-traffic defines the figures. */
export type Measures = Pick<
  MeasuredCall,
  "Protocol" | "Rate" | "Errors" | "Rejected" | "Forbidden" | "Open" | "Bytes" | "P50" | "P95"
>;

/** A measured call from the agents or from Prometheus. Only Prometheus names a prepared query instead of its result. */
export type SampledCall = Measures &
  Pick<MeasuredCall, "Source" | "SourceDatacenter" | "Destination" | "DestinationDatacenter"> &
  Partial<Pick<MeasuredCall, "DestinationPeer" | "LocalReply">> & { IsQuery?: boolean };

/** `Calls` has only the active calls of the callers in `Measured`. */
export interface SampledTraffic {
  Calls: SampledCall[];
  Measured: MeasuredService[];
  Gaps: Finding[];
}

export interface InstanceSummary {
  health: "passing" | "warning" | "critical" | "drained" | "unlisted" | "unknown";
  summary: string;
}

/** A service in one datacenter. */
export interface Vertex extends InstanceSummary {
  id: string;
  service: string;
  datacenter: string;
}

export interface Edge {
  id: string;
  from: Vertex;
  to: Vertex;
  /** The name that the caller asks for. */
  upstream: string;
  /** The prediction: `used`, `standby`, `skipped`, `drained` or `stranded`. It is "" if the call was only measured. */
  role: string;
  isMeasured: boolean;
  isDenied: boolean;
  /** True if the servers say that the intentions allow every request. */
  isAllowed: boolean;
  isFailover: boolean;
  /** It is missing if the call is idle, or if its caller was not measured. */
  measures?: Measures;
  /** In a shared lane: the most urgent of the calls that this edge stands for. */
  example?: Edge;
}

export interface Picture {
  vertices: Vertex[];
  edges: Edge[];
  /** The datacenters from top to bottom, each with a remark or "". */
  lanes: Map<string, string>;
}
