// The messages of the JSON gateway that the console uses. Numbers of 64 bits are strings, and what is zero is absent.

import type { Base64 } from './bytes';

export type Int64 = string;

export interface Header {
  cluster_id?: Int64;
  member_id?: Int64;
  revision?: Int64;
  raft_term?: Int64;
}

export interface Reply {
  header?: Header;
}

export interface KeyValue {
  key: Base64;
  value?: Base64;
  create_revision?: Int64;
  mod_revision?: Int64;
  version?: Int64;
  lease?: Int64;
}

export interface Event {
  type?: 'PUT' | 'DELETE';
  kv: KeyValue;
  prev_kv?: KeyValue;
}

export interface Range extends Reply {
  kvs?: KeyValue[];
  more?: boolean;
  count?: Int64;
}

export interface Txn extends Reply {
  succeeded?: boolean;
  responses?: { response_range?: Range; response_delete_range?: { deleted?: Int64 } }[];
}

export interface WatchReply extends Reply {
  created?: boolean;
  canceled?: boolean;
  cancel_reason?: string;
  compact_revision?: Int64;
  events?: Event[];
}

export interface Child {
  name: Base64;
  keys?: Int64;
  mod_revision?: Int64;
  bytes?: Int64;
  lease?: Int64;
}

export interface Children extends Reply {
  children?: Child[];
  more?: boolean;
  keys?: Int64;
}

export interface Found {
  key: Base64;
  mod_revision?: Int64;
  deleted?: boolean;
}

export interface Search extends Reply {
  keys?: Found[];
  /** The key behind which the search is to go on. */
  next?: Base64;
}

export interface Decoded extends Reply {
  /** Absent for text. */
  format?: 'JSON' | 'BINARY' | 'KUBERNETES' | 'ENCRYPTED';
  compressed?: boolean;
  text?: string;
  json?: string;
  summary?: string;
  changes?: string[];
  hidden?: boolean;
  custom_resource?: boolean;
}

export interface Usage {
  keys?: Int64;
  bytes?: Int64;
  old_versions?: Int64;
  old_bytes?: Int64;
  changes?: Int64;
}

export interface Usages extends Reply {
  total?: Usage;
  names?: { name: Base64; usage?: Usage }[];
  count?: Int64;
}

export interface History extends Reply {
  versions?: Event[];
  more?: boolean;
  compact_revision?: Int64;
  stamps?: Stamp[];
}

/** When and by whom a revision was written. */
export interface Stamp {
  revision: Int64;
  time_ms?: Int64;
  kind?: 'USER' | 'CERTIFICATE' | 'ADDRESS' | 'LEASE_EXPIRY';
  name?: string;
}

export type Amounts = Partial<Record<'writes' | 'reads' | 'throughput' | 'watches' | 'keys' | 'bytes', Int64>>;

export interface Limits extends Reply {
  limits?: { limit: { user?: string; prefix?: Base64; allowed: Amounts }; used?: Amounts; refused?: Int64 }[];
}

export interface Member {
  ID: Int64;
  name?: string;
  peerURLs?: string[];
  clientURLs?: string[];
  isLearner?: boolean;
}

export interface Status {
  version?: string;
  dbSize?: Int64;
  leader?: Int64;
  raftIndex?: Int64;
  raftTerm?: Int64;
  raftAppliedIndex?: Int64;
  errors?: string[];
  dbSizeInUse?: Int64;
  isLearner?: boolean;
  dbSizeQuota?: Int64;
}

export interface MemberState {
  member: Member;
  status?: Status;
  error?: string;
  round_trips?: { member: Int64; seconds?: number }[];
}

export interface Kinds extends Reply {
  observers?: string[];
  arbiters?: string[];
}

export interface ShadowReport {
  compared_revisions?: Int64;
  differences?: number;
  summary: string;
  members?: { member: Int64; name?: string; result: string; cpu_cores?: number; memory_bytes?: Int64; database_bytes?: Int64; metrics_error?: string; hash_period_seconds?: Int64; watch_error?: string }[];
}

export interface Migration extends Reply {
  rollback?: { summary: string; etcd_version?: string; is_held?: boolean };
  shadow?: ShadowReport;
}

export interface Alarm {
  memberID: Int64;
  alarm: 'NOSPACE' | 'CORRUPT';
}

export interface Lock {
  name: Base64;
  /** The oldest key under the name, and then the waiters. */
  claims?: KeyValue[];
  /** Who has created the key of the owner, and when. */
  holder?: Stamp;
  /** When the owner has got the lock; absent if that is compacted. */
  since?: Stamp;
}

export interface Locks extends Reply {
  locks?: Lock[];
  more?: boolean;
}

export interface TimeToLive extends Reply {
  ID?: Int64;
  TTL?: Int64;
  grantedTTL?: Int64;
  keys?: Base64[];
}

export interface Permission {
  permType?: 'READ' | 'WRITE' | 'READWRITE';
  key?: Base64;
  range_end?: Base64;
}

export function number(text: Int64 | number | undefined): number {
  return Number(text ?? 0);
}

/** An id as etcd writes it. Leases have a sign in JSON and none in hexadecimal. */
export function hex(id: Int64 | undefined): string {
  return BigInt.asUintN(64, BigInt(id ?? 0)).toString(16);
}

/** The spaces differ between builds of etcd. */
const ALARM = /^(?:memberID:\s*(\d+)\s+)?alarm:\s*(NOSPACE|CORRUPT)\s*$/;

/** Whether one of the errors of a status is an alarm. */
export const isAlarmText = (text: string) => ALARM.test(text);

/** The alarms of the cluster as a member knows them. Unlike a call of Alarm, a status needs no leader. */
export function alarmsOf(status: Status | undefined): Alarm[] {
  return (status?.errors ?? []).flatMap((text) => {
    const [, memberID = '0', alarm] = ALARM.exec(text) ?? [];
    return alarm ? [{ memberID, alarm } as Alarm] : [];
  });
}
