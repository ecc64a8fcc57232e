// The Overview page: the state of the cluster and its members, and what to do about problems.

import { useState } from 'preact/hooks';
import { useRead } from '../../api/hooks';
import { useNeedsLeader } from '../../api/leader';
import { alarmsOf, hex } from '../../api/messages';
import { nameOf, sortMembers } from '../../api/overview';
import { useAdministration } from '../../api/rights';
import { LoadGaps } from '../../parts/load-gaps';
import { Problem } from '../../parts/notes';
import { takePreloaded } from '../../preload';
import { isEtcdctl } from '../../settings';
import { Corrupt } from './alarms';
import { type Change, ChangeDialog } from './changes';
import { Doctor, useDoctor } from './doctor';
import { Figures, RecentLoad } from './figures';
import { healthOf } from './health';
import { MemberTable, RoundTrips } from './members';
import { Rollback, Shadow } from './migration';
import { MakeRoom } from './quota';
import { readReplies } from './replies';
import { Consoles, Unreachable, Verdict } from './verdict';

async function readCluster(signal: AbortSignal) {
  const { overview, kinds, redundancy, migration } = (await takePreloaded()) ?? (await readReplies(signal));
  sortMembers(overview);
  const members = overview.members.map(({ state }) => state);
  const own = members.find(({ member }) => member.ID === overview.header?.member_id);
  if (!own) throw new Error('The member that answers is not part of the cluster.');
  const releases = new Map(overview.members.map(({ state, release }) => [state.member.ID, release]));
  const health = healthOf(members, kinds.arbiters, redundancy);
  return { overview, members, own, releases, kinds, health, alarms: alarmsOf(own.status), migration, revision: overview.header?.revision ?? '0' };
}

export function Cluster() {
  const { data, error, refresh } = useRead(readCluster, [], { interval: 2000 });
  const { isOffered, reason } = useAdministration();
  const [change, setChange] = useState<Change>();
  // Buttons are shown disabled until the user's rights are known, so that the table does not move.
  const guard = { disabled: !isOffered, ...useNeedsLeader() };
  const examination = useDoctor(data && JSON.stringify([data.health.spare, data.members.map(({ status }) => status && [!status.leader, status.errors?.length]), [...data.releases]]));
  const mayChange = !reason && !error && data !== undefined;
  const others = isEtcdctl ? [] : (data?.members.filter((state) => state !== data.own) ?? []);
  return (
    <>
      <div class="title">
        <h1>Overview</h1>
        {!data && !error && <span class="dim">Waiting for the members…</span>}
        {mayChange && (
          <button type="button" {...guard} onClick={() => setChange({ kind: 'add' })}>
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
      {isEtcdctl && error?.message.startsWith('No member answers') && <Unreachable members={data?.members ?? []} />}
      {data && !error && (
        <>
          {data.migration.shadow && <Shadow {...data.migration.shadow} />}
          <State {...data} onChange={refresh} />
          <Figures {...data} arbiters={data.kinds.arbiters ?? []} report={examination.data} />
          <MemberTable {...data} guard={guard} onChange={mayChange ? setChange : undefined} />
          {reason && !data.migration.shadow && <p class="dim">{reason}</p>}
          <RecentLoad overview={data.overview} />
          <LoadGaps overview={data.overview} />
          <div class="columns">
            <Doctor {...examination} />
            {data.members.some((state) => state.round_trips) && <RoundTrips members={data.members} />}
          </div>
          <Rollback {...data.migration} />
        </>
      )}
      {change && (
        <ChangeDialog
          change={change}
          health={data?.health}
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
function State({ members, own, health, alarms, revision, onChange }: Awaited<ReturnType<typeof readCluster>> & { onChange: () => void }) {
  const hasLeader = own.status?.leader !== undefined;
  const verdict = <Verdict health={health} hasLeader={hasLeader} />;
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
