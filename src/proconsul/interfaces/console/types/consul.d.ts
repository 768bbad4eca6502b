/** The fields that the console reads from Consul's HTTP API. Only `tsc` uses this file. */

export interface Check {
  Node: string;
  CheckID: string;
  Name: string;
  Status: string;
  Type: string;
  Notes: string;
  Output: string;
  ServiceID: string;
}

export interface Service {
  ID: string;
  Service: string;
  Kind?: string;
  Address: string;
  Port: number;
  Tags: string[] | null;
  Meta?: Record<string, string> | null;
  Proxy?: { DestinationServiceName?: string; DestinationServiceID?: string; Config?: { external_host?: string } };
}

export interface CatalogNode {
  ID: string;
  Node: string;
  Address: string;
  Meta: Record<string, string> | null;
}

export interface NodeInfo extends CatalogNode {
  Services: Service[];
  Checks: Check[];
}

export interface Instance {
  Node: CatalogNode;
  Service: Service;
  Checks: Check[];
}

export interface Coordinate {
  Node: string;
  Coord: { Vec: number[]; Height: number; Adjustment: number };
}

export interface KeyEntry {
  Key: string;
  Value: string | null;
  /** It is decoded as text, since numbers of JavaScript have fewer than 64 bits. */
  Flags: string;
  Session?: string;
  ModifyIndex: number;
}

export interface Session {
  ID: string;
  Name: string;
  Node: string;
  TTL: string;
  Behavior: string;
  NodeChecks: string[] | null;
  ServiceChecks: { ID: string }[] | null;
}

export interface Intention {
  ID: string;
  SourceName: string;
  SourcePeer?: string;
  SourceDatacenter?: string;
  DestinationName: string;
  DestinationDatacenter?: string;
  DestinationGroup?: string;
  CoveredDatacenters?: string[];
  Action?: string;
  Permissions?: object[];
  JWT?: object;
  Description: string;
  Precedence: number;
  ModifyIndex: number;
}

export interface NameMistake {
  Name: string;
  Reason: string;
}

export interface ConfigEntry {
  Kind: string;
  Name: string;
  CreateIndex?: number;
  ModifyIndex?: number;
}

export interface AclLink {
  ID: string;
  Name: string;
}

export interface TemplatedPolicy {
  TemplateName: string;
  TemplateVariables?: { Name: string };
}

export interface AuthMethod {
  Name: string;
  Type: string;
  Description?: string;
  MaxTokenTTL?: string;
  TokenLocality?: string;
  Config?: Record<string, unknown>;
  ModifyIndex: number;
}

export interface BindingRule {
  ID: string;
  AuthMethod: string;
  Description: string;
  Selector: string;
  BindType: string;
  BindName: string;
  BindVars?: { Name: string };
  ModifyIndex: number;
}

export interface Grants {
  Policies?: AclLink[];
  Roles?: AclLink[];
  ServiceIdentities?: { ServiceName: string }[];
  NodeIdentities?: { NodeName: string }[];
  TemplatedPolicies?: TemplatedPolicy[];
}

export interface Token extends Grants {
  Name?: string;
  AccessorID: string;
  SecretID?: string;
  AuthMethod?: string;
  Description: string;
  Local: boolean;
  CreateTime: string;
  ExpirationTime?: string;
  ModifyIndex: number;
}

export interface Policy extends AclLink {
  Description: string;
  Rules?: string;
  ModifyIndex: number;
  Datacenters?: string[] | null;
}

export interface Role extends AclLink, Grants {
  ModifyIndex: number;
  Description: string;
}
