// Users, their roles, and why a user may do something or not.

import { useState } from 'preact/hooks';
import { fromBytes, keyOf, keyText, prefixEnd, toBytes } from '../../api/bytes';
import { call, Refused, user } from '../../api/client';
import { useRead } from '../../api/hooks';
import type { Reply } from '../../api/messages';
import { allows, covering, type Granted, permissionsOf, rolesOf } from '../../api/permissions';
import { Nothing, Problem } from '../../parts/notes';
import { Limits } from './limits';

interface Users {
  isEnabled: boolean;
  users: { name: string; roles: string[] }[];
  roles: { name: string; permissions: Granted[] }[];
}

/** All users, or only the one who is logged in if more is not permitted. */
async function readUsers(): Promise<Users> {
  const { enabled = false } = await call<Reply & { enabled?: boolean }>('auth/status');
  let names: string[];
  let roleNames: string[] | undefined;
  try {
    names = (await call<Reply & { users?: string[] }>('auth/user/list')).users ?? [];
    roleNames = (await call<Reply & { roles?: string[] }>('auth/role/list')).roles ?? [];
  } catch (error) {
    if (!(error instanceof Refused && error.isForbidden)) throw error;
    names = [user() ?? ''];
  }
  const users = await Promise.all(names.map(async (name) => ({ name, roles: await rolesOf(name) })));
  const wanted = roleNames ?? users.flatMap(({ roles }) => roles);
  const roles = await Promise.all(wanted.map(async (name) => ({ name, permissions: await permissionsOf(name) })));
  return { isEnabled: enabled, users, roles };
}

export function Access() {
  const { data, error } = useRead(readUsers, []);
  return (
    <>
      <div class="title">
        <h1>Access</h1>
        {data && (
          <p>{data.isEnabled ? 'Authentication is on.' : 'Authentication is off: everybody who reaches a member may do everything.'}</p>
        )}
      </div>
      {error && <Problem error={error} />}
      {data && data.users.length === 0 && (
        <Nothing>
          There are no users. <code>etcdctl user add root</code> makes the first one.
        </Nothing>
      )}
      {data && data.users.length > 0 && (
        <>
          <Why data={data} />
          <section>
            <h2>Users</h2>
            <div class="scroll">
              <table>
                <thead>
                  <tr>
                    <th>User</th>
                    <th>Roles</th>
                  </tr>
                </thead>
                <tbody>
                  {data.users.map(({ name, roles }) => (
                    <tr key={name}>
                      <th scope="row">{name}</th>
                      <td>{roles.join(', ') || <span class="dim">none</span>}</td>
                    </tr>
                  ))}
                </tbody>
              </table>
            </div>
          </section>
          <section>
            <h2>Roles</h2>
            <div class="scroll">
              <table>
                <thead>
                  <tr>
                    <th>Role</th>
                    <th>May</th>
                  </tr>
                </thead>
                <tbody>
                  {data.roles.map(({ name, permissions }) => (
                    <tr key={name}>
                      <th scope="row">{name}</th>
                      <td>
                        {name === 'root' && 'do everything'}
                        {name !== 'root' && permissions.length === 0 && <span class="dim">do nothing</span>}
                        {permissions.map((permission, at) => (
                          <div key={at}>{described(permission)}</div>
                        ))}
                      </td>
                    </tr>
                  ))}
                </tbody>
              </table>
            </div>
          </section>
        </>
      )}
      <Limits />
    </>
  );
}

function described({ permType, key, range_end }: Granted): string {
  const action = { READ: 'read', WRITE: 'write', READWRITE: 'read and write' }[permType ?? 'READ'];
  const from = keyText(key);
  if (range_end === '') return `${action} the key ${from}`;
  if (key === 'AA==' && range_end === 'AA==') return `${action} all keys`;
  if (range_end === fromBytes(prefixEnd(toBytes(key)))) return `${action} all that begins with ${from}`;
  return range_end === 'AA==' ? `${action} all from ${from} on` : `${action} from ${from} up to ${keyText(range_end)}`;
}

/** The answer to "why was this refused?". */
export function explain({ users, roles, isEnabled }: Users, name: string, action: 'READ' | 'WRITE', key: string): [boolean, string] {
  const verb = action === 'READ' ? 'read' : 'write';
  if (!isEnabled) return [true, 'authentication is off'];
  const own = users.find((other) => other.name === name)?.roles ?? [];
  if (own.includes('root')) return [true, 'the role root may do everything'];
  if (own.length === 0) return [false, `${name} has no role`];
  const granted = roles.filter((role) => own.includes(role.name)).flatMap(({ permissions }) => permissions);
  const there = granted.filter((permission) => covering([permission], { key: keyOf(key) }));
  const found = there.find((permission) => allows(permission, action));
  if (found) return [true, `the role ${found.role} may ${described(found)}`];
  const [other] = there;
  if (other) return [false, `the role ${other.role} may only ${described(other)}`];
  return [false, `no role of ${name} (${own.join(', ')}) may ${verb} this key`];
}

function Why({ data }: { data: Users }) {
  const [name, setName] = useState(data.users.find((other) => other.name !== 'root')?.name ?? data.users[0]?.name ?? '');
  const [action, setAction] = useState<'READ' | 'WRITE'>('READ');
  const [key, setKey] = useState('');
  const [isAllowed, reason] = explain(data, name, action, key);
  return (
    <section>
      <h2>Who may do what?</h2>
      <div class="bar">
        <select aria-label="User" value={name} onChange={(event) => setName(event.currentTarget.value)}>
          {data.users.map((other) => (
            <option key={other.name}>{other.name}</option>
          ))}
        </select>
        <select aria-label="Action" value={action} onChange={(event) => setAction(event.currentTarget.value as 'READ' | 'WRITE')}>
          <option value="READ">reads</option>
          <option value="WRITE">writes</option>
        </select>
        <input class="key" aria-label="Key" placeholder="key" value={key} onInput={(event) => setKey(event.currentTarget.value)} />
      </div>
      {key !== '' && (
        <p role="status">
          <strong class={isAllowed ? 'good' : 'bad'}>{isAllowed ? 'Allowed' : 'Refused'}</strong>: {reason}.
        </p>
      )}
    </section>
  );
}
