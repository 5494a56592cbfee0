// What the page reads of the sidecar's JSON, for `tsc`. Not served. The sources are page_events.rs, pbx_crds::report and pbx_api.

export type Tone = "good" | "warn" | "bad" | "plain";

export interface Overview {
  cluster: string;
  command: string;
  reporter: string;
  version: string;
  nodes: ClusterNode[];
  history: Move[];
  counts: { failovers: number; switchovers: number };
}

export interface ClusterNode {
  name: string;
  state: "active" | "standby" | "dead";
  address?: string;
  report?: Report;
  isHeard: boolean;
  ready: boolean;
  problems: { grave: boolean; reason: string; message: string }[];
}

export interface Report {
  role: "active" | "standby";
  detail: string;
  links: { name: string; state: string }[];
  asterisk: { state: string; version?: string; missing?: string[] };
  health: { level: string; sensors?: string[] };
  copies?: { name: string; level: string; message?: string }[];
  dataProblems?: { name: string; reason: string; message: string }[];
  switchover?: { state: string; message: string; callsLeft?: number };
  paused?: boolean;
  manual?: boolean;
}

export interface Move {
  time: string;
  from?: string;
  to: string;
  cause: string;
  planned: boolean;
  detectionMs: number;
  promotionMs: number;
  trafficMs?: number;
  callsRecovered?: number;
  callsLost?: number;
  callOutcomes?: { unansweredLost: number; oneWay: number };
  exit?: { signal?: string; exitCode?: number; startError?: string; log?: string[] };
}

export interface Sample {
  time: string;
  paused: boolean;
  items: Record<string, number>;
  linkTimes: { name: string; roundTripMs: number }[];
}

export interface Job {
  action: string | object;
  state: string | object;
  steps: { command: string; log: string; return_code: number | null }[];
}

export interface Forecast {
  from: string;
  to: string | null;
  strategy: string;
  timeoutSeconds: number;
  objection: string | null;
  mayLackData?: boolean;
  lostToPrograms?: number;
  callsBehindSeconds?: number;
  missing?: string[];
  calls: { kind: string; count: number; fate: string }[];
  phones?: number;
  trunks?: { registered: number; unregistered: number; unreachable: number };
}

export interface Problem {
  tone: Tone;
  node: string;
  reason: string;
  message: string;
}
