// The limits of users and prefixes, and how much of them is used.

import { call } from '../../api/client';
import { useRead } from '../../api/hooks';
import { visible } from '../../api/invisible';
import { type Amounts, type Limits as Listed, number, type Reply } from '../../api/messages';
import { KeyName } from '../../parts/name';
import { Nothing, Problem } from '../../parts/notes';
import { Table } from '../../parts/table';
import { count, size } from '../../parts/text';

const AMOUNTS: [keyof Amounts, string, (amount: number) => string][] = [
  ['writes', 'writes/s', count],
  ['reads', 'reads/s', count],
  ['throughput', 'per second', size],
  ['watches', 'watches', count],
  ['keys', 'keys', count],
  ['bytes', 'stored', size],
];

/** An earlier release may have stored `name:password` as the name of a limit. Like `etcdctl limit list`, this hides the password. */
export function withoutPassword(name: string, users: string[]): string {
  const [first = '', ...rest] = name.split(':');
  return rest.length > 0 && !users.includes(name) && (first === 'root' || users.includes(first)) ? `${first}:...` : name;
}

/** `isComplete` is whether the user sees all limits; undefined if that is unknown. */
export function Limits({ isComplete }: { isComplete: boolean | undefined }) {
  const { data, error } = useRead((signal) => call<Listed>('inspection/limits', {}, signal), [], { interval: 2000 });
  const hasColon = data?.limits?.some(({ limit }) => limit.user?.includes(':'));
  const readUsers = async (signal: AbortSignal) => (await call<Reply & { users?: string[] }>('auth/user/list', {}, signal)).users ?? [];
  const users = useRead(async (signal) => (hasColon ? readUsers(signal).catch(() => []) : []), [hasColon]).data;
  return (
    <section aria-label="Limits">
      <h2>Limits</h2>
      {error && <Problem error={error} />}
      {data && isComplete === false && <p class="dim">Only users with the role root see all limits.</p>}
      {data && !data.limits && !isComplete && <Nothing>No limits are visible to you.</Nothing>}
      {data && !data.limits && isComplete && (
        <Nothing>
          There are no limits. <code>etcdctl limit set</code> creates one.
        </Nothing>
      )}
      {data?.limits && users && (
        <Table
          label="Limit usage"
          head={
            <>
              <th>Applies to</th>
              <th>Usage on this member</th>
              <th class="number">Rejected</th>
            </>
          }
        >
          {data.limits.map(({ limit, used, refused }) => (
            <tr key={`${limit.user} ${limit.prefix}`}>
              <th scope="row">
                <span class="dim">{limit.user ? 'user' : limit.prefix ? 'prefix' : 'all keys'}</span>{' '}
                {limit.user ? <bdi>{visible(withoutPassword(limit.user, users))}</bdi> : <KeyName name={limit.prefix ?? ''} />}
              </th>
              <td>
                {AMOUNTS.filter(([name]) => limit.allowed[name]).map(([name, unit, text]) => {
                  const [value, max] = [number(used?.[name]), number(limit.allowed[name])];
                  return (
                    <div key={name}>
                      <meter aria-hidden="true" value={value} max={max} high={max * 0.9} optimum={0} /> {text(value)} of {text(max)} {unit}
                    </div>
                  );
                })}
              </td>
              <td class="number">{count(number(refused))}</td>
            </tr>
          ))}
        </Table>
      )}
    </section>
  );
}
