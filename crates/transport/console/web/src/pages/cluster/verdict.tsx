// The first thing on the Overview page: whether writes go on, who is missing, and what to do.

import { visible } from '../../api/invisible';
import type { MemberState } from '../../api/messages';
import { nameOf } from '../../api/overview';
import { listed } from '../../parts/text';
import { isEtcdctl } from '../../settings';
import { Findings, Plan } from './findings';
import { colorOf, healthOf, type Report, votersOf } from './health';

export function Verdict({ report, members }: { report: Report; members: MemberState[] }) {
  const { level, summary, voters, answering, quorum } = report.verdict;
  const missing = votersOf(report).filter(({ state }) => state !== 'up');
  const names = listed(missing.map(({ name }) => visible(name)));
  const has = (id: string): boolean => report.findings.some((finding) => finding.id === id);
  return (
    <section class={`notice ${colorOf(report.verdict)}`} aria-label="Verdict">
      <div role="status">
        <h2>{visible(summary)}</h2>
      </div>
      <p>
        {missing.length > 0 && <strong>{`${names} ${missing.length === 1 ? 'does' : 'do'} not answer. `}</strong>}
        {answering} of {voters} voting {voters === 1 ? 'member' : 'members'} {answering === 1 ? 'answers' : 'answer'}; writes need {quorum}.
      </p>
      <Findings findings={report.findings} />
      {report.notices.map((notice) => (
        <p key={notice}>{visible(notice)}</p>
      ))}
      {!isEtcdctl && has('no-quorum') && missing.length > 0 && (
        <p>
          If only this member is cut off, the others may still work. Look at their consoles:{' '}
          <Consoles members={members.filter((state) => healthOf(report, state)?.state !== 'up')} />.
        </p>
      )}
      {/* The Quota section has buttons for the steps that free space. */}
      <Plan steps={report.plan} isOpen={level === 'critical' && !has('alarm-nospace')} />
    </section>
  );
}

/** What to do when etcdctl reaches none of the members that it has known. */
export function Unreachable({ members }: { members: MemberState[] }) {
  return (
    <div class="notice bad">
      <h2>None of the members answers</h2>
      <ul class="points">
        {members.map((state) => (
          <li key={state.member.ID}>
            {nameOf(state)} <span class="dim">{visible(state.member.clientURLs?.join(' ') ?? 'has no client URL, and may be up')}</span>
          </li>
        ))}
      </ul>
      <p>
        Check the network from this host, then start the members again with the same data directories. This page continues by itself. Only if
        they are permanently lost, create a new cluster from their disks with <code>etcdutl recover</code>, or from a backup.
      </p>
    </div>
  );
}

/** The names of members, as links to their consoles. */
export function Consoles({ members }: { members: MemberState[] }) {
  return (
    <>
      {members.map((state, at) => {
        const url = state.member.clientURLs?.find((other) => /^https?:\/\//.test(other));
        return (
          <>
            {at > 0 && ', '}
            {url ? <a href={`${url.replace(/\/$/, '')}/console/`}>{nameOf(state)}</a> : nameOf(state)}
          </>
        );
      })}
    </>
  );
}
