// The messages of `inspection/overview`.

import type { Base64 } from './bytes';
import { call } from './client';
import { visible } from './invisible';
import { hex, type Int64, type MemberState, type Reply } from './messages';

/** An unknown value is the string "NaN". */
export interface Curve {
  name: string;
  values?: (number | string)[];
  latest?: number | string;
}

export interface MemberOverview {
  state: MemberState;
  release?: string;
  curves?: Curve[];
  load_error?: string;
  history_seconds?: number;
  backup?: { is_writing?: boolean; lag_seconds?: number; copy_time_ms?: Int64; problem?: string };
  encryption?: { key_id?: string; is_changing?: boolean };
}

export interface LoadShare {
  name: Base64;
  reads?: number;
  writes?: number;
  bytes?: number;
}

export interface SlowRequest {
  time_ms: Int64;
  seconds: number;
  member: Int64;
  method: string;
  key?: Base64;
  range_end?: Base64;
  user?: Base64;
  address?: string;
  response_bytes?: Int64;
  code?: string;
}

export interface Overview extends Reply {
  times?: Int64[];
  members: MemberOverview[];
  curves?: Curve[];
  clients?: { users?: LoadShare[]; addresses?: LoadShare[]; prefixes?: LoadShare[]; slow_requests?: SlowRequest[] };
}

interface Request {
  curves: string[];
  range_seconds?: number;
  points?: number;
  clients?: boolean;
  /** Whether the members' curves have only their latest values. */
  brief?: boolean;
}

export const nameOf = ({ member }: MemberState) => visible(member.name || hex(member.ID));

/** Orders names regardless of letter case, with "m2" before "m10". `localeCompare` would delay the first page by 30 ms. */
export function compareNames(a: string, b: string): number {
  const [first = '', second = ''] = [a, b].map((name) => name.toLowerCase().replace(/\d+/g, (digits) => digits.padStart(20, '0')));
  return Number(first > second) - Number(first < second);
}

/** The members are in the order of their names. */
export async function readOverview(request: Request, signal: AbortSignal): Promise<Overview> {
  const overview = await call<Overview>('inspection/overview', request, signal);
  sortMembers(overview);
  return overview;
}

export function sortMembers(overview: Overview): void {
  overview.members.sort((a, b) => compareNames(nameOf(a.state), nameOf(b.state)));
}

const find = (owner: { curves?: Curve[] }, name: string) => owner.curves?.find((curve) => curve.name === name);

/** The values of a curve of the cluster or of a member; NaN where they are unknown. */
export const valuesOf = (owner: { curves?: Curve[] }, name: string): number[] => (find(owner, name)?.values ?? []).map(Number);

export function latestOf(owner: { curves?: Curve[] }, name: string): number {
  const curve = find(owner, name);
  return curve ? Number(curve.latest ?? 0) : NaN;
}
