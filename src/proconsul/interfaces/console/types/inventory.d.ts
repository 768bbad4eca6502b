/** The fields that the console reads about services, losses, certificates and rights in all datacenters. */

import type { Finding } from "./finding.js";

export interface ServiceRow {
  Name: string;
  Kind: string;
  InMesh: boolean;
  Tags: string[];
  Instances: Record<string, [passing: number, warning: number, critical: number]>;
  Unknown: string[];
  Drained: Record<string, number>;
}

export interface InstanceSummary {
  health: "passing" | "warning" | "critical" | "drained" | "unlisted" | "unknown";
  summary: string;
}

export interface ServiceList {
  Datacenters: { Name: string; Status: string; Error: string; LastContact: string | null }[];
  Services: ServiceRow[];
}

export interface Target {
  Service: string;
  Subset: string;
  Datacenter: string;
  Healthy: number | null;
}

export interface Call {
  Source: string;
  Datacenter: string;
  Destination: string;
  Via: string;
  Targets: (Target & { Role: string; Failover: boolean; Decision: string })[];
}

export interface LinkRoute {
  Via: string;
  RoundTripMS: number | null;
}

export interface Prediction {
  Verdict: string;
  Quorums: { Datacenter: string; Voters: number; Needed: number; After: number; Lost: boolean }[];
  Consequences: Finding[];
  Links?: { From: string; To: string; Before: LinkRoute; After: LinkRoute | null }[];
  Services: {
    Name: string;
    Datacenter: string;
    Outcome: string;
    Before: number;
    After: number;
    FailsOverTo: Target[];
    RemainsIn: string[];
  }[];
  Routes: {
    Datacenter: string;
    Destination: string;
    Via: string;
    Callers: string[];
    Outcome: string;
    After: Target | null;
  }[];
  Gaps: Finding[];
}

export interface Impact {
  Services: { Name: string; Datacenter: string; RemainsIn: string[] }[];
  Calls: {
    Source: string;
    Datacenter: string;
    Destination: string;
    DestinationDatacenter: string;
    FailsOverTo: string;
  }[];
  Gaps: Finding[];
}

export interface Certificate {
  ID: string;
  Kind: string;
  Name: string;
  SignedBy: string;
  Issuer: string;
  ValidFrom: string;
  ValidUntil: string;
  Status: string;
  Problem: Finding | null;
  Datacenters: string[];
  Holders: string[];
  HolderCount: number;
}

export interface Rotation {
  Datacenter: string;
  ActiveRoot: string;
  FollowsPrimary: boolean | null;
  Leaves: number;
  Renewed: number;
  Done: boolean;
}

export interface CertificateList {
  Certificates: Certificate[];
  Rotation: Rotation[];
  Gaps: Finding[];
}

export interface Rule {
  Resource: string;
  Name: string;
  Prefix: boolean;
  Access: string;
  Intentions: string;
  Policies: string[];
}

export interface Rights {
  DefaultPolicy: string;
  Rules: Rule[];
  Trial: { Allow: boolean; Rule: Rule | null } | null;
}
