// Which members are missing from the cluster's figures, and why.

import { visible } from '../api/invisible';
import { latestOf, type MemberOverview, nameOf } from '../api/overview';
import { listed } from './text';

function gapOf(member: MemberOverview): string | undefined {
  if (member.load_error) return `No load figures: ${visible(member.load_error)}.`;
  if (!member.curves) return 'No load figures: no answer.';
  const lacksLatency = (kind: string) => latestOf(member, `${kind}s`) > 0 && Number.isNaN(latestOf(member, `${kind}_p99_seconds`));
  const isOldEtcd = /^etcd 3\.[4-6]\./.test(member.release ?? '');
  return isOldEtcd && ['write', 'read'].some(lacksLatency) ? 'No latency: etcd before 3.7 measures it only with --metrics=extensive.' : undefined;
}

export function LoadGaps({ members }: { members: MemberOverview[] }) {
  const gaps = new Set(members.map(gapOf).filter(Boolean));
  return (
    <>
      {[...gaps].map((gap) => (
        <p key={gap} class="dim">
          {listed(members.filter((member) => gapOf(member) === gap).map(({ state }) => nameOf(state)))} – {gap}
        </p>
      ))}
    </>
  );
}
