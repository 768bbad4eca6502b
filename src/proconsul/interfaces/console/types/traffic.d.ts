/** The measured calls, and the graph of services that the console makes of them. */

import type { Finding } from "./finding.js";
import type { InstanceSummary } from "./inventory.js";

/** One result of a query to Prometheus. */
export interface Sample {
  metric: Record<string, string>;
  value: [time: number, value: string];
}

/** Rates are per second, and percentiles are in milliseconds. */
export interface Measures {
  Protocol: string;
  /** Requests, or new connections for TCP. */
  Rate: number;
  /** Server errors, or connections that failed. */
  Errors: number;
  /** Responses with 4xx. */
  Rejected: number;
  Open: number;
  Bytes: number;
  P50: number | null;
  P95: number | null;
}

export interface MeasuredCall extends Measures {
  Source: string;
  SourceDatacenter: string;
  Destination: string;
  DestinationDatacenter: string;
  DestinationPeer?: string;
  /** Only Prometheus names a prepared query instead of its result. */
  IsQuery?: boolean;
  /** Why an API gateway has responded itself. */
  LocalReply?: string;
}

/** `Calls` has only the active calls of the callers in `Measured`. */
export interface TrafficReport {
  Calls: MeasuredCall[];
  Measured: { Service: string; Datacenter: string }[];
  Gaps: Finding[];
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
