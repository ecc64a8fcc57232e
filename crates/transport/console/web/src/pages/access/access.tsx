// Users, their roles, and why a user may do something or not.

import { call, Refused, user } from '../../api/client';
import { useRead } from '../../api/hooks';
import { visible } from '../../api/invisible';
import type { Reply } from '../../api/messages';
import { permissionsOf, rolesOf } from '../../api/permissions';
import { Nothing, Problem } from '../../parts/notes';
import { Table } from '../../parts/table';
import { listed } from '../../parts/text';
import { described, type Users } from './explain';
import { Limits } from './limits';
import { Trial } from './trial';

/** All users, or only the one who is logged in if more is not permitted. */
async function readUsers(): Promise<Users & { isComplete: boolean }> {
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
  return { isEnabled: enabled, users, roles, isComplete: roleNames !== undefined };
}

export function Access() {
  const { data, error } = useRead(readUsers, []);
  return (
    <>
      <div class="title">
        <h1>Access</h1>
        {data && (
          <p>{data.isEnabled ? 'Authentication is enabled.' : 'Authentication is disabled: any client that reaches a member has full access.'}</p>
        )}
      </div>
      {error && <Problem error={error} what="Reading users and roles" />}
      {data && data.users.length === 0 && (
        <Nothing>
          There are no users. <code>etcdctl user add root</code> creates the first one. Once there are users and roles, you can check their
          permissions here before you enable authentication.
        </Nothing>
      )}
      {data && data.users.length > 0 && (
        <>
          <Trial data={data} />
          {!data.isEnabled && <BeforeEnabling {...data} />}
          <section>
            <h2>Users</h2>
            {!data.isComplete && <p class="dim">Only users with the role root see other users and their roles.</p>}
            <Table
              label="Users"
              head={
                <>
                  <th>User</th>
                  <th>Roles</th>
                </>
              }
            >
              {data.users.map(({ name, roles }) => (
                <tr key={name}>
                  <th scope="row">{visible(name)}</th>
                  <td>{visible(roles.join(', ')) || <span class="dim">none</span>}</td>
                </tr>
              ))}
            </Table>
          </section>
          <section>
            <h2>Roles</h2>
            <Table
              label="Roles"
              head={
                <>
                  <th>Role</th>
                  <th>Permissions</th>
                </>
              }
            >
              {data.roles.map(({ name, permissions }) => (
                <tr key={name}>
                  <th scope="row">{visible(name)}</th>
                  <td>
                    {name === 'root' && 'full access'}
                    {name !== 'root' && permissions.length === 0 && <span class="dim">none</span>}
                    {name !== 'root' && permissions.map((permission, at) => (
                      <div key={at} class="anywhere">
                        {described(permission)}
                      </div>
                    ))}
                  </td>
                </tr>
              ))}
            </Table>
          </section>
        </>
      )}
      <Limits isComplete={data?.isComplete} />
    </>
  );
}

/** What enabling authentication would do. */
function BeforeEnabling({ users }: Users) {
  const hasRoot = users.some(({ name, roles }) => name === 'root' && roles.includes('root'));
  const roleless = users.filter(({ roles }) => roles.length === 0).map(({ name }) => visible(name));
  return (
    <section>
      <h2>Before you enable authentication</h2>
      <ul class="points">
        {!hasRoot && (
          <li>
            Authentication needs the user root with the role root: <code>etcdctl user add root</code>, <code>etcdctl user grant-role root root</code>.
          </li>
        )}
        {roleless.length > 0 && <li>Without a role, {listed(roleless)} will have no access.</li>}
        <li>Clients that have neither a password nor a certificate with a user's name will be rejected.</li>
        <li>
          Then run <code>etcdctl auth enable</code>.
        </li>
      </ul>
    </section>
  );
}
