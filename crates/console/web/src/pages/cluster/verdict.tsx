// The first thing on the Overview page: whether writes go on, who is missing, and what to do.

import { visible } from '../../api/invisible';
import type { MemberState } from '../../api/messages';
import { nameOf } from '../../api/overview';
import { listed } from '../../parts/text';
import { isEtcdctl } from '../../settings';
import { type Health, verdictOf } from './health';

export function Verdict({ health, hasLeader }: { health: Health; hasLeader: boolean }) {
  const { voters, majority, answering, missing, unfit, spare } = health;
  const { level, text } = verdictOf(health, hasLeader);
  const names = listed(missing.map(nameOf));
  const needed = Math.max(1, majority - answering);
  return (
    <div class={`notice ${level}`} role="status">
      <h2>{text}</h2>
      <p>
        {missing.length > 0 && <strong>{`${names} ${missing.length === 1 ? 'does' : 'do'} not answer. `}</strong>}
        {answering} of {voters} voting {voters === 1 ? 'member' : 'members'} {answering === 1 ? 'answers' : 'answer'}; writes need {majority}.
        {spare >= 0 && missing.length > 0 && ` Start ${names} again, or remove and replace members that are permanently lost.`}
      </p>
      {spare >= 0 && unfit.length > 0 && (
        <p>
          <strong>{`${listed(unfit.map(nameOf))} ${unfit.length === 1 ? 'is' : 'are'} lagging, damaged or cut off from the leader. `}</strong>
          {health.needed.length > 0 && `Do not stop or remove ${listed(health.needed.map(nameOf))} until that has changed.`}
        </p>
      )}
      {spare >= 0 && !hasLeader && <p>An election takes a few seconds. If this lasts, check the network between the members, and their disks.</p>}
      {spare < 0 && (
        <>
          <p>
            {hasLeader ? 'Unless the leader reaches more members, writes' : 'Writes'}, linearizable reads, lease renewals, logins and changes of
            members fail until quorum is restored. This console shows one member's copy of the data, which may be stale.
          </p>
          <ol>
            <li>
              Start {needed < missing.length ? `at least ${needed} of ${names}` : names} again with the same data directory, or repair the network.
              The cluster then recovers by itself and loses nothing.
            </li>
            <li>
              {isEtcdctl ? (
                <>If only the network from here is cut, {names} may still work. Check from another host.</>
              ) : (
                <>
                  If only this member is cut off, the others may still work. Look at their consoles: <Consoles members={missing} />.
                </>
              )}
            </li>
            <li>
              Only if they are permanently lost: stop the remaining members and create a new cluster from their data. Writes that only the missing
              members had are lost. “Disaster recovery” in the manual has the steps for <code>etcdutl recover</code>.
            </li>
          </ol>
        </>
      )}
    </div>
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
