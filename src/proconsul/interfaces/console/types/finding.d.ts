/** The form in which all reports show a finding. `Reason`, `Condition` and `What` are only displayed. */

export interface Step {
  Condition: string;
  What: string;
  Commands: string[];
}

export interface Finding {
  Cause: string;
  Severity: string;
  Datacenter: string;
  Kind: string;
  Name: string;
  Hop: string;
  Part: string;
  Reason: string;
  Steps: Step[];
}

/** A site that does not report has one finding, which says why. */
export interface SiteFindings {
  Sites: { Name: string; Reports: boolean; Severity: string | null; Findings: Finding[] }[];
}
