// Who may read and write what, by the rules that the members apply.

import { type Base64, compareBytes, type KeyRange, prefixRange, toBytes } from './bytes';
import { call } from './client';
import type { Permission, Reply } from './messages';

export type Action = 'READ' | 'WRITE';

export interface Granted extends Permission {
  key: Base64;
  range_end: Base64;
  role: string;
}

export async function rolesOf(name: string): Promise<string[]> {
  return (await call<Reply & { roles?: string[] }>('auth/user/get', { name })).roles ?? [];
}

export async function permissionsOf(role: string): Promise<Granted[]> {
  const { perm = [] } = await call<Reply & { perm?: Permission[] }>('auth/role/get', { role });
  return perm.map((permission) => ({ ...permission, key: permission.key ?? '', range_end: permission.range_end ?? '', role }));
}

export function allows(permission: Permission, action: Action): boolean {
  // The first kind of the protocol is absent in JSON.
  const kind = permission.permType ?? 'READ';
  return kind === 'READWRITE' || kind === action;
}

/** The prefix whose keys are exactly this range, if there is one. */
export function prefixOf({ key, range_end }: KeyRange): Base64 | undefined {
  // The permission of the root role starts at the empty key.
  if (key === '' && range_end === 'AA==') return '';
  return [key, ''].find((prefix) => prefixRange(prefix).key === key && prefixRange(prefix).range_end === range_end);
}

/** The first key behind a range; undefined if it has no end. */
function endOf({ key, range_end }: KeyRange): Uint8Array | undefined {
  if (range_end === 'AA==') return undefined;
  return range_end ? toBytes(range_end) : Uint8Array.from([...toBytes(key), 0]);
}

/** Those of the permissions that together cover a range without a gap; undefined if they do not. */
export function covering(permissions: Granted[], range: KeyRange): Granted[] | undefined {
  const end = endOf(range);
  const used: Granted[] = [];
  let from: Uint8Array = toBytes(range.key);
  for (;;) {
    const next = permissions.find((permission) => {
      const to = endOf(permission);
      return compareBytes(toBytes(permission.key), from) <= 0 && (!to || compareBytes(from, to) < 0);
    });
    if (!next) return undefined;
    used.push(next);
    const to = endOf(next);
    if (!to || (end && compareBytes(end, to) <= 0)) return used;
    from = to;
  }
}
