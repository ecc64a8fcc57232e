// Changes of keys that lose nobody else's.

import type { Base64 } from '../../api/bytes';
import { call } from '../../api/client';
import type { KeyValue, Txn } from '../../api/messages';

export const CHANGED = 'The key has changed since you opened it. Cancel, review it and try again.';

/** A key as it was seen. One that did not exist has no revision. */
export type Seen = Pick<KeyValue, 'key' | 'mod_revision' | 'lease'>;

const isUnchanged = ({ key, mod_revision = '0' }: Seen) => [{ key, target: 'MOD', result: 'EQUAL', mod_revision }];

/** Writes a value, under the lease that the key has. If the key has changed, nothing is written and it is returned as it is now. */
export async function putUnchanged(seen: Seen, value: Base64): Promise<KeyValue | undefined> {
  const { key, lease } = seen;
  const reply = await call<Txn>('kv/txn', {
    compare: isUnchanged(seen),
    success: [{ request_put: { key, value, lease } }],
    failure: [{ request_range: { key } }],
  });
  return reply.succeeded ? undefined : (reply.responses?.[0]?.response_range?.kvs?.[0] ?? { key });
}

export async function deleteUnchanged(seen: Seen): Promise<void> {
  const reply = await call<Txn>('kv/txn', { compare: isUnchanged(seen), success: [{ request_delete_range: { key: seen.key } }] });
  if (!reply.succeeded) throw new Error(CHANGED);
}

/** Whether a version was in the queue of a lock, an election or a barrier. `is_queued` in the crate `key-file` has the same rule. */
export function isQueued({ key, lease }: Seen): boolean {
  if (lease === undefined) return false;
  const id = BigInt(lease).toString(16);
  return new RegExp(`/(${id}|(read|write|waiters)/([^/]*-${id}|\\d{19}))$`).test(atob(key));
}
