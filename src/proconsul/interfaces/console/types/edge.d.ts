/** The fields that the console reads about API gateways. */

import type { Finding } from "./finding.js";

export interface EdgeListener {
  Name: string;
  Port: number;
  Scheme: string;
  Hosts: string[];
  Certificates: string[];
}

export interface EdgeGateway {
  Name: string;
  Datacenter: string;
  Instances: number;
  Healthy: number;
  Listeners: EdgeListener[];
}

export interface EdgeRoute {
  Kind: string;
  Name: string;
  Hosts: string[];
  Backends: string[];
  Conditions: { Type: string; Reason: string; Parent: string; IsMet: boolean }[];
}

export interface SiteCertificate {
  Kind: string;
  Name: string;
  Hosts: string[];
  Issuer: string;
  /** Unix seconds, or 0 if the servers cannot read the certificate. */
  ValidUntil: number;
  RenewsItself: boolean;
}

export interface EdgeReport {
  Gateways: EdgeGateway[];
  Routes: EdgeRoute[];
  Certificates: SiteCertificate[];
  Problems: Finding[];
  Gaps: Finding[];
}
