// The report on the cluster's health. The server of this page judges; the page only shows the result.

import { call } from '../../api/client';
import { hex, type MemberState, type Reply } from '../../api/messages';

export interface Step {
  action: string;
  risk: 'none' | 'destructive' | 'data-loss';
  host: string | null;
  text: string;
  commands: string[];
}

export interface MemberHealth {
  id: string;
  name: string;
  kind: string;
  state: 'up' | 'down' | 'unknown';
  health: 'working' | 'failed' | 'unknown';
}

/** The output of `etcdctl doctor -w json`. */
export interface Report {
  verdict: {
    level: 'healthy' | 'unknown' | 'degraded' | 'critical';
    summary: string;
    voters: number;
    answering: number;
    working: number;
    quorum: number;
    spare: number;
    unknown: string[];
  };
  members: MemberHealth[];
  findings: { id: string; severity: 'warning' | 'critical'; message: string; detail: string | null }[];
  checks: { name: string; result: string; skipped: string[] }[];
  plan: Step[];
  notices: string[];
}

export async function readHealth(signal: AbortSignal): Promise<Report> {
  const reply = await call<Reply & { report_json: string }>('inspection/health', {}, signal);
  return JSON.parse(reply.report_json) as Report;
}

export const healthOf = (report: Report | undefined, { member }: MemberState): MemberHealth | undefined =>
  report?.members.find(({ id }) => id === hex(member.ID));

export const votersOf = (report: Report): MemberHealth[] => report.members.filter(({ kind }) => kind === 'voter' || kind === 'arbiter');

/** The CSS class of a verdict. */
export const colorOf = ({ level, spare }: Report['verdict']): 'good' | 'warn' | 'bad' =>
  level === 'critical' ? 'bad' : level === 'healthy' && spare > 0 ? 'good' : 'warn';
