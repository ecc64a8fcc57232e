// Why a user may do something or not, in words.

import { type KeyRange, keyText } from '../../api/bytes';
import { visible } from '../../api/invisible';
import { type Action, allows, covering, type Granted, prefixOf } from '../../api/permissions';

export interface Users {
  isEnabled: boolean;
  users: { name: string; roles: string[] }[];
  roles: { name: string; permissions: Granted[] }[];
}

export function described(permission: Granted): string {
  const { permType = 'READ', key, range_end } = permission;
  const action = { READ: 'read', WRITE: 'write', READWRITE: 'read and write' }[permType];
  const from = keyText(key);
  if (range_end === '') return `${action} the key ${from}`;
  if (prefixOf(permission) !== undefined) return prefixOf(permission) === '' ? `${action} all keys` : `${action} the prefix ${from}`;
  return range_end === 'AA==' ? `${action} all keys from ${from}` : `${action} the range [${from}, ${keyText(range_end)})`;
}

/** Whether a request is allowed while authentication is on, and why. */
export function explain({ users, roles }: Users, user: string, action: Action, range: KeyRange): [boolean, string] {
  const own = users.find(({ name }) => name === user)?.roles ?? [];
  if (own.includes('root')) return [true, 'the role root has full access'];
  if (own.length === 0) return [false, `${visible(user)} has no role`];
  const granted = roles.filter(({ name }) => own.includes(name)).flatMap(({ permissions }) => permissions);
  const found = covering(granted.filter((permission) => allows(permission, action)), range);
  if (found) return [true, found.map((permission) => `the role ${visible(permission.role)} may ${described(permission)}`).join(', and ')];
  const other = granted.find((permission) => covering([permission], range));
  if (other) return [false, `the role ${visible(other.role)} may only ${described(other)}`];
  const keys = range.range_end ? 'all of these keys' : 'this key';
  return [false, `no role of ${visible(user)} (${visible(own.join(', '))}) may ${action.toLowerCase()} ${keys}`];
}
