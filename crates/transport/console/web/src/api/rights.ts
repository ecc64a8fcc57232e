// What the user of the console may do. Pages offer only that; it is the member that enforces it.

import { createContext } from 'preact';
import { useContext } from 'preact/hooks';
import { canEdit, readOnlyCause } from '../settings';
import { type Base64, compareBytes, type KeyRange, startsWith, toBytes } from './bytes';
import { call, Refused, user } from './client';
import type { Reply } from './messages';
import { allows, covering, type Granted, permissionsOf, prefixOf, rolesOf } from './permissions';

export interface Rights {
  /** The user has the role root, or authentication is off. */
  isRoot: boolean;
  granted: Granted[];
}

const KEPT = 'retcd-rights';

/** Asks for the rights. That needs a leader, so the last answer is kept with the login for a time without one. */
export async function readRights(): Promise<Rights> {
  const name = user();
  if (name === undefined) return { isRoot: true, granted: [] };
  try {
    const enabled = await isAuthEnabled();
    const roles = enabled ? await rolesOf(name).catch(noRolesIfUnknown) : [];
    const isRoot = !enabled || roles.includes('root');
    const rights = { isRoot, granted: isRoot ? [] : (await Promise.all(roles.map(permissionsOf))).flat() };
    sessionStorage.setItem(KEPT, JSON.stringify(rights));
    return rights;
  } catch (error) {
    const kept = sessionStorage.getItem(KEPT);
    if (kept && error instanceof Refused && error.isUnavailable) return JSON.parse(kept) as Rights;
    throw error;
  }
}

async function isAuthEnabled(): Promise<boolean> {
  try {
    return (await call<Reply & { enabled?: boolean }>('auth/status')).enabled === true;
  } catch (error) {
    // etcd before 3.7 tells only root.
    if (error instanceof Refused && (error.isForbidden || isUnknownUser(error))) return true;
    throw error;
  }
}

/** The common name of a certificate need not be a user. */
const isUnknownUser = (error: Error) => error.message.includes('user name not found');

function noRolesIfUnknown(error: Error): string[] {
  if (isUnknownUser(error)) return [];
  throw error;
}

/** Undefined until the rights are known. */
export const RightsContext = createContext<Rights | undefined>(undefined);

/** Whether the console offers changes of members, alarms and the database, and the reason if it does not. */
export function useAdministration(): { isOffered: boolean; reason?: string } {
  const rights = useContext(RightsContext);
  if (!canEdit) return { isOffered: false, reason: `This console is read-only: ${readOnlyCause}.` };
  if (rights?.isRoot === false) return { isOffered: false, reason: 'Only users with the role root may change the cluster.' };
  return { isOffered: rights !== undefined };
}

/** Tells whether the console offers to change a range of keys or, without a range, any key. */
export function useMayWrite(): (range?: KeyRange) => boolean {
  const rights = useContext(RightsContext);
  const writable = rights?.granted.filter((permission) => allows(permission, 'WRITE')) ?? [];
  return (range) => canEdit && (rights?.isRoot || (range ? covering(writable, range) !== undefined : writable.length > 0));
}

/** The prefixes and single keys below `prefix` that the user may read, in their order and without overlap. */
export async function readableBelow(prefix: Base64): Promise<{ name: Base64; isPrefix: boolean }[]> {
  const places = (await readRights()).granted
    .filter((permission) => allows(permission, 'READ'))
    .map((permission) => ({ name: prefixOf(permission) ?? permission.key, isPrefix: prefixOf(permission) !== undefined }))
    .filter(({ name }) => startsWith(toBytes(name), toBytes(prefix)))
    .sort((a, b) => compareBytes(toBytes(a.name), toBytes(b.name)) || Number(b.isPrefix) - Number(a.isPrefix));
  return places.filter(
    ({ name }, at) => !places.slice(0, at).some((outer) => outer.name === name || (outer.isPrefix && startsWith(toBytes(name), toBytes(outer.name)))),
  );
}

/** Qualifies a statement such as "There are no keys", unless the user is known to see them all. */
export function useReadScope(): string {
  return useContext(RightsContext)?.isRoot ? '' : ' that you may read';
}
