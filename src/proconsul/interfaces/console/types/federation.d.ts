/** The fields that the console reads from the matrix, the path test and the report on servers. */

import type { Finding } from "./finding.js";

export interface Evaluated {
  State: string;
  Problem: Finding | null;
}

export interface Member extends Evaluated {
  Node: string;
  Address: string;
  WANAddress?: string;
  Leader?: boolean;
}

export interface Replication extends Evaluated {
  Kind: string;
  LagRows: number | null;
}

export interface Datacenter extends Evaluated {
  Name: string;
  View: string;
  AgeSeconds: number | null;
  LastSeenSeconds: number | null;
  Leader: string;
  Servers: Member[];
  Gateways: Member[];
  Replication: Replication[];
  HasPeers: boolean;
}

export interface Link extends Evaluated {
  From: string;
  To: string;
  RoundTripMS: number | null;
  Via?: string;
}

export interface Matrix {
  Datacenter: string;
  PrimaryDatacenter: string;
  State: string;
  Omitted: number;
  Datacenters: Datacenter[];
  Links: Link[];
  Causes: Cause[];
  Relays?: string[];
  Spokes?: string[];
  Branches?: string[];
  OutboundOnly?: string[];
  OftenOffline?: string[];
}

export interface Cause {
  ID: string;
  Title: string;
  State: string;
  Problem: Finding;
  Symptoms: string[];
  Links: string[];
}

export interface HistoryEntry {
  Cause: string;
  Severity: string;
  Node: string;
  Kind: string;
  Name: string;
  Reason: string;
  Began: string;
  Until: string;
  End: string;
  IsAccount: boolean;
  IsSummary: boolean;
}

export interface SiteEntries {
  Name: string;
  Unknown: { Began: string; Until: string }[];
  Entries: HistoryEntry[];
}

export interface ChangeEntry {
  Time: string;
  Author: string;
  Person: string;
  Outcome: string;
  Summary: string;
  Difference: string[];
}

export interface History {
  Datacenter: string;
  PrimaryDatacenter: string;
  Since: string;
  Until: string;
  Sites: SiteEntries[];
  Changes: ChangeEntry[];
  ChangesDroppedUntil: string;
  ChangesNeedAclRead: boolean;
  RoutineChangesHidden: number;
}

export interface Hop extends Finding {
  Verdict: string;
  Details: string[];
}

export interface Path {
  Target: string;
  Verdict: string;
  Role: string;
  Hops: Hop[];
}

export interface PathReport {
  Source: string;
  Destination: string;
  Verdict: string;
  Problem: Hop | null;
  Paths: Path[];
  Caveat: string;
}

export interface Metric {
  Name: string;
  Unit: string;
  Points: [seconds: number, value: number][];
}

export interface Server extends Member {
  Voter: boolean;
  ReadReplica: boolean;
  Version: string;
  Health: { Healthy: boolean; LastContactMS: number | null; StableSince: string } | null;
  Raft: {
    Term: number;
    CommitIndex: number;
    AppliedIndex: number;
    SnapshotIndex: number;
    Cluster: string;
    Generation: number;
  } | null;
  Disk: { TotalBytes: number; FreeBytes: number; RaftBytes: number } | null;
  Metrics: Metric[];
}

export interface Autopilot {
  CleanupDeadServers: boolean;
  LastContactThresholdMS: number;
  MaxTrailingLogs: number;
  MinQuorum: number;
}

export interface ServersReport {
  Datacenter: string;
  View: string;
  AgeSeconds: number | null;
  Leader: string;
  Voters: number;
  Quorum: number;
  FailureTolerance: number | null;
  Autopilot: Autopilot | null;
  Snapshots: {
    Location: string;
    IntervalSeconds: number;
    Retain: number;
    Last: { Location: string; Node: string; SizeBytes: number } | null;
    AgeSeconds: number | null;
  } | null;
  Advice: Finding[];
  Servers: Server[];
}

export interface Machine {
  Datacenter: string;
  Node: string;
  Roles: string[];
  Keys: string[];
  Invitation: string;
  Enrolled: string;
  State: string;
  Ended: string;
  Services: string[];
  Contact: { Status: string; Address: string; Version: string; LastSeen: string } | null;
}

export interface Invitation {
  ID: string;
  Datacenter: string;
  Line: string;
  New: boolean;
  Trust: string;
  Description: string;
  Uses: number;
  Expires: string;
  Services: string[] | null;
  Warnings: string[] | null;
}

export interface Revocation {
  Machine: Machine;
  ClosedInvitation: string;
  Confirmed: string[];
  Unconfirmed: Record<string, string>;
  Exposures: { Description: string; Commands: string[] }[];
}

export interface MachineList {
  Machines: Machine[];
  Managed: boolean;
  Complete: boolean;
}

export interface Peer {
  Name: string;
  Health: string;
  Role: "dialer" | "acceptor";
  Connected: boolean;
  Since: string | null;
  LastHeartbeat: string | null;
  Addresses: string[];
  TrustDomain: string;
  Imported: string[];
  Exported: string[];
  Problems: Finding[];
}

export interface PeeringReport {
  Peers: Peer[];
  Problems: Finding[];
}
