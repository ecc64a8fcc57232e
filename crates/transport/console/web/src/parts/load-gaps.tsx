// Which members are missing from the cluster's figures, and why.

import { visible } from '../api/invisible';
import { latestOf, type MemberOverview, nameOf, type Overview } from '../api/overview';
import { duration, listed } from './text';

/** Members that started within this time of each other count as having started together. */
const START_SPREAD_SECONDS = 60;

/** `covered` is how many seconds of the range some member has figures for. */
function gapOf(member: MemberOverview, covered: number): string | undefined {
  if (member.load_error) return `Not in the totals: ${visible(member.load_error)}.`;
  if (!member.curves) return 'No answer. The totals also lack the past load.';
  const lacksLatency = (kind: string) => latestOf(member, `${kind}s`) > 0 && Number.isNaN(latestOf(member, `${kind}_p99_seconds`));
  const isOldEtcd = /^etcd 3\.[4-6]\./.test(member.release ?? '');
  if (isOldEtcd && ['write', 'read'].some(lacksLatency)) return 'No latency: etcd before 3.7 measures it only with --metrics=extensive.';
  const seconds = member.history_seconds ?? 0;
  return seconds + START_SPREAD_SECONDS < covered ? `Its history began ${duration(seconds || 1)} ago. The totals lack its earlier load.` : undefined;
}

export function LoadGaps({ overview: { members, times = [] } }: { overview: Overview }) {
  const covered = Math.min(Number(times.at(-1)) - Number(times[0]), Math.max(...members.map((member) => member.history_seconds ?? 0)));
  const gaps = new Set(members.map((member) => gapOf(member, covered)).filter(Boolean));
  return (
    <>
      {[...gaps].map((gap) => (
        <p key={gap} class="dim">
          {listed(members.filter((member) => gapOf(member, covered) === gap).map(({ state }) => nameOf(state)))} – {gap}
        </p>
      ))}
    </>
  );
}
