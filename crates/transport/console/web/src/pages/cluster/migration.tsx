// The state of a migration from etcd: the report of a shadow member, or whether a rollback is possible.

import { visible } from '../../api/invisible';
import { hex, type Migration, number, type ShadowReport } from '../../api/messages';
import type { MemberOverview } from '../../api/overview';
import { Table } from '../../parts/table';
import { size } from '../../parts/text';
import { isEtcdctl } from '../../settings';

/** Whether the cluster has an etcd member, holds its version, or has that of an older etcd. */
export function isMigrating({ rollback }: Migration, members: MemberOverview[]): boolean {
  const isNewer = (version: string | undefined): boolean => version?.startsWith(`${rollback?.etcd_version}.`) === false;
  return rollback?.is_held || members.some(({ release, state }) => release?.startsWith('etcd') || isNewer(state.status?.version));
}

export function Rollback({ rollback }: Migration) {
  return (
    rollback && (
      <section>
        <h2>Rollback to etcd</h2>
        <p>{rollback.summary}</p>
      </section>
    )
  );
}

export function Shadow({ differences, compared_revisions, summary, members = [] }: ShadowReport) {
  const figures = ['CPU', 'Memory', 'Database'];
  const head = (
    <>
      <th>Member</th>
      <th>Keys</th>
      {figures.map((label) => (
        <th key={label} class="number">
          {label}
        </th>
      ))}
    </>
  );
  return (
    <section>
      <div class={`notice ${differences ? 'bad' : compared_revisions ? 'good' : 'warn'}`}>
        <h2>{isEtcdctl ? `${visible(members[0]?.name ?? 'One member')} is a shadow` : 'This member is a shadow'}</h2>
        <p>{summary.split('`').map((part, at) => (at % 2 ? <code key={at}>{part}</code> : part))}</p>
      </div>
      <Table label="Shadow comparison" kind="cards" head={head}>
        {members.map(({ member, name, result, cpu_cores = 0, memory_bytes, database_bytes, metrics_error, hash_period_seconds, watch_error }) => (
          <tr key={member}>
            <th scope="row">
              {visible(name ?? hex(member))}
              {watch_error && <small>Hashes only, no watch: {visible(watch_error)}</small>}
              {metrics_error && <small>No metrics: {visible(metrics_error)}</small>}
            </th>
            <td data-label="Keys" class="wide">
              {visible(result)}
              {hash_period_seconds && `; hashed every ${number(hash_period_seconds)} s`}
            </td>
            {[`${(100 * cpu_cores).toFixed(1)}%`, size(number(memory_bytes)), size(number(database_bytes))].map((text, at) => (
              <td key={at} data-label={figures[at]} class="number">
                {database_bytes ? text : '–'}
              </td>
            ))}
          </tr>
        ))}
      </Table>
    </section>
  );
}
