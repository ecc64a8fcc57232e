// The Overview page: the state of the cluster and its members, and what to do about problems.

import { useState } from 'preact/hooks';
import { useRead } from '../../api/hooks';
import { useNeedsLeader } from '../../api/leader';
import { alarmsOf } from '../../api/messages';
import { sortMembers } from '../../api/overview';
import { useAdministration } from '../../api/rights';
import { LoadGaps } from '../../parts/load-gaps';
import { Problem } from '../../parts/notes';
import { takePreloaded } from '../../preload';
import { isEtcdctl } from '../../settings';
import { Corrupt } from './alarms';
import { type Change, ChangeDialog } from './changes';
import { Doctor, useDoctor } from './doctor';
import { Figures, RecentLoad } from './figures';
import { readHealth } from './health';
import { MemberTable, RoundTrips } from './members';
import { isMigrating, Rollback, Shadow } from './migration';
import { MakeRoom } from './quota';
import { readReplies } from './replies';
import { Consoles, Unreachable, Verdict } from './verdict';

async function readCluster(signal: AbortSignal) {
  const { overview, kinds, migration } = (await takePreloaded()) ?? (await readReplies(signal));
  sortMembers(overview);
  const members = overview.members.map(({ state }) => state);
  const own = members.find(({ member }) => member.ID === overview.header?.member_id);
  if (!own) throw new Error('The member that answers is not part of the cluster.');
  const releases = new Map(overview.members.map(({ state, release }) => [state.member.ID, release]));
  return { overview, members, own, releases, kinds, alarms: alarmsOf(own.status), migration, revision: overview.header?.revision ?? '0' };
}

export function Cluster() {
  const { data, error, refresh } = useRead(readCluster, [], { interval: 2000 });
  // A survey waits for members that hang, so it has a request of its own.
  const survey = useRead(readHealth, [], { interval: 2000 });
  const health = survey.error ? undefined : survey.data;
  const { isOffered, reason } = useAdministration();
  const [change, setChange] = useState<Change>();
  // Buttons are shown disabled until the user's rights are known, so that the table does not move.
  const guard = { disabled: !isOffered, ...useNeedsLeader() };
  const examination = useDoctor(data && health && JSON.stringify([health.findings.map(({ id }) => id), [...data.releases]]));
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
          {survey.error && <Problem error={survey.error} />}
          {health ? <Verdict report={health} members={data.members} /> : !survey.error && <p class="dim">Checking the cluster's health…</p>}
          <Alarms {...data} onChange={refresh} />
          <Figures {...data} health={health} arbiters={data.kinds.arbiters ?? []} report={examination.data} />
          <MemberTable {...data} health={health} guard={guard} onChange={mayChange ? setChange : undefined} />
          {reason && !data.migration.shadow && <p class="dim">{reason}</p>}
          <RecentLoad overview={data.overview} />
          <LoadGaps overview={data.overview} />
          <div class="columns">
            <Doctor {...examination} live={health} />
            {data.members.some((state) => state.round_trips) && <RoundTrips members={data.members} />}
          </div>
          {isMigrating(data.migration, data.overview.members) && <Rollback {...data.migration} />}
        </>
      )}
      {change && (
        <ChangeDialog
          change={change}
          health={health}
          onClose={() => {
            setChange(undefined);
            refresh();
          }}
        />
      )}
    </>
  );
}

function Alarms({ members, own, alarms, revision, onChange }: Awaited<ReturnType<typeof readCluster>> & { onChange: () => void }) {
  const corrupt = alarms.filter(({ alarm }) => alarm === 'CORRUPT');
  // The steps that free space would discard history, and disarm both alarms.
  if (corrupt.length > 0) return <Corrupt alarms={corrupt} onChange={onChange} />;
  return <MakeRoom members={members} own={own} revision={revision} alarms={alarms} onChange={onChange} />;
}
