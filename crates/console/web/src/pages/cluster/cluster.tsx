// The members, how they are, and what to do if they are not well.

import { useState } from 'preact/hooks';
import { call } from '../../api/client';
import { useRead } from '../../api/hooks';
import { alarmsOf, hex, type Kinds, type Members, type Migration, type Redundancy } from '../../api/messages';
import { useAdministration } from '../../api/rights';
import { Problem } from '../../parts/notes';
import { Corrupt } from './alarms';
import { type Change, ChangeDialog } from './changes';
import { healthOf, nameOf } from './health';
import { MemberTable, RoundTrips } from './members';
import { Rollback, Shadow } from './migration';
import { MakeRoom } from './quota';
import { Consoles, Verdict } from './verdict';

/** The member answers all of this also while it has no leader. */
async function readCluster(signal: AbortSignal) {
  const [{ header, members = [] }, kinds, redundancy, migration] = await Promise.all([
    call<Members>('inspection/members', {}, signal),
    call<Kinds>('inspection/kinds', {}, signal),
    call<Redundancy>('inspection/redundancy', {}, signal),
    call<Migration>('inspection/migration', {}, signal),
  ]);
  members.sort((a, b) => nameOf(a).localeCompare(nameOf(b), 'en', { numeric: true }));
  const own = members.find(({ member }) => member.ID === header?.member_id);
  if (!own) throw new Error('This member is not part of the cluster.');
  return { members, own, kinds, redundancy, migration, revision: header?.revision ?? '0' };
}

export function Cluster() {
  const { data, error, refresh } = useRead(readCluster, [], { interval: 2000 });
  const { isOffered, reason } = useAdministration();
  const [change, setChange] = useState<Change>();
  const mayChange = isOffered && !error && data?.own.status?.leader !== undefined;
  const others = data?.members.filter((state) => state !== data.own) ?? [];
  return (
    <>
      <div class="title">
        <h1>Cluster</h1>
        {mayChange && (
          <button type="button" onClick={() => setChange({ kind: 'add' })}>
            Add a member
          </button>
        )}
      </div>
      {error && <Problem error={error} />}
      {error && others.length > 0 && (
        <p>
          The other members may know more: <Consoles members={others} />.
        </p>
      )}
      {data && !error && (
        <>
          {data.migration.shadow && <Shadow {...data.migration.shadow} />}
          <State {...data} onChange={refresh} />
          <MemberTable {...data} onChange={mayChange ? setChange : undefined} />
          {reason && !data.migration.shadow && <p class="dim">{reason}</p>}
          <Rollback {...data.migration} />
          {data.members.some((state) => state.round_trips) && <RoundTrips members={data.members} />}
        </>
      )}
      {change && (
        <ChangeDialog
          change={change}
          onClose={() => {
            setChange(undefined);
            refresh();
          }}
        />
      )}
    </>
  );
}

/** The verdict and the alarms, the most urgent first. */
function State({ members, own, kinds, redundancy, revision, onChange }: Awaited<ReturnType<typeof readCluster>> & { onChange: () => void }) {
  const hasLeader = own.status?.leader !== undefined;
  const alarms = alarmsOf(own.status);
  const verdict = <Verdict health={healthOf(members, kinds.arbiters, redundancy)} hasLeader={hasLeader} />;
  const isVerdictFirst = !hasLeader || alarms.length === 0;
  return (
    <>
      {isVerdictFirst && verdict}
      {alarms
        .filter(({ alarm }) => alarm === 'CORRUPT')
        .map((alarm) => {
          const state = members.find(({ member }) => member.ID === alarm.memberID);
          const name = state ? nameOf(state) : alarm.memberID === '0' ? 'a member' : hex(alarm.memberID);
          return <Corrupt key={alarm.memberID} alarm={alarm} name={name} onChange={onChange} />;
        })}
      <MakeRoom members={members} own={own} revision={revision} alarms={alarms.filter(({ alarm }) => alarm === 'NOSPACE')} onChange={onChange} />
      {!isVerdictFirst && verdict}
    </>
  );
}
