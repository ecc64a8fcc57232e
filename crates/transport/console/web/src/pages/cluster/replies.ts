// The calls of the Overview page. Members serve them also while they have no leader.

import { call, callEtcdctl, Refused } from '../../api/client';
import type { Kinds, Migration, Reply } from '../../api/messages';
import type { Overview } from '../../api/overview';
import { isEtcdctl } from '../../settings';

export interface Replies {
  overview: Overview;
  kinds: Kinds;
  migration: Migration;
}

const CURVES = ['keys', 'writes', 'reads', 'write_p50_seconds', 'write_p99_seconds', 'read_p50_seconds', 'read_p99_seconds'];
const REQUEST = { curves: CURVES, range_seconds: 600, points: 60, brief: true };

export async function readReplies(signal?: AbortSignal): Promise<Replies> {
  if (isEtcdctl) return callEtcdctl<Replies>('overview', REQUEST, signal);
  const [overview, kinds, migration] = await Promise.all([
    call<Overview>('inspection/overview', REQUEST, signal),
    ifKnown<Kinds>('inspection/kinds', signal),
    ifKnown<Migration>('inspection/migration', signal),
  ]);
  return { overview, kinds, migration };
}

/** The answer to a call that etcd lacks is empty. */
async function ifKnown<T extends Reply>(path: string, signal?: AbortSignal): Promise<Partial<T>> {
  try {
    return await call<T>(path, {}, signal);
  } catch (error) {
    if (error instanceof Refused && error.code === 12) return {};
    throw error;
  }
}
