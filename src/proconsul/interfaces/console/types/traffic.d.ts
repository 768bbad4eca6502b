/** Prometheus's samples, and the graph of services that the console makes of them. */

export interface Sample {
  metric: Record<string, string>;
  value: [time: number, value: string];
}

/** Rates are per second, and percentiles are in milliseconds. */
export interface Measures {
  isHttp: boolean;
  /** Requests, or new connections for TCP. */
  rate: number;
  /** Responses with 5xx, or connections that could not be opened. */
  errors: number;
  /** Responses with 4xx. */
  rejected: number;
  open: number;
  bytes: number;
  p50?: number;
  p95?: number;
}

/** A service in one datacenter. */
export interface Vertex {
  id: string;
  service: string;
  datacenter: string;
  health: "passing" | "warning" | "critical" | "unknown";
  summary: string;
}

export interface Edge {
  id: string;
  from: Vertex;
  to: Vertex;
  /** The name that the caller asks for. */
  upstream: string;
  /** The prediction: `used`, `standby`, `skipped` or `stranded`. It is "" if only Prometheus knows the call. */
  role: string;
  isDenied: boolean;
  isFailover: boolean;
  /** It is missing if Prometheus has nothing about the call. */
  measures?: Measures;
}
