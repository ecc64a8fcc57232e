// How full the databases are, and the steps that make room.

import { useState } from 'preact/hooks';
import { call, callMember } from '../../api/client';
import { type Alarm, type MemberState, number, type Status } from '../../api/messages';
import { nameOf } from '../../api/overview';
import { useAdministration } from '../../api/rights';
import { linkTo } from '../../location';
import { Question } from '../../parts/dialog';
import { listed, size } from '../../parts/text';
import { isEtcdctl } from '../../settings';
import { disarm } from './alarms';
import { Consoles } from './verdict';

/** The part of the quota from which on the member warns in its log, too. */
export const NEARLY_FULL = 0.8;

/** The part of the quota that the database file takes; 0 without a quota. */
export function fullness(status: Status | undefined): number {
  const quota = number(status?.dbSizeQuota);
  return quota > 0 ? number(status?.dbSize) / quota : 0;
}

function usage(status: Status | undefined): string {
  const [used, quota] = [number(status?.dbSize), number(status?.dbSizeQuota)];
  return quota > 0 ? `${size(used)} of ${size(quota)} (${Math.floor(100 * fullness(status))}\u00a0%)` : `${size(used)}, no quota`;
}

export function Quota({ status }: { status: Status }) {
  return (
    <>
      {usage(status)}
      {fullness(status) > 0 && <Meter status={status} />}
    </>
  );
}

export function Meter({ status }: { status: Status }) {
  return <meter aria-hidden="true" value={fullness(status)} low={NEARLY_FULL} high={0.95} optimum={0} />;
}

interface Props {
  members: MemberState[];
  /** The member that has answered. */
  own: MemberState;
  revision: string;
  /** The NOSPACE alarms. */
  alarms: Alarm[];
  onChange: () => void;
}

interface Step {
  action: string;
  title: string;
  text: string;
  run: () => Promise<unknown>;
  done: string;
  /** Whether it works without a leader. */
  isLocal?: boolean;
}

/** Shown while NOSPACE is raised or a database is nearly full. */
export function MakeRoom({ members, own, revision, alarms, onChange }: Props) {
  const { isOffered, reason } = useAdministration();
  const [asked, setAsked] = useState<Step>();
  const [done, setDone] = useState('');
  const isRaised = alarms.length > 0;
  const full = members.filter(({ member, status }) => fullness(status) >= NEARLY_FULL || alarms.some(({ memberID }) => memberID === member.ID));
  if (!isRaised && full.length === 0) return null;
  const hasRoom = full.every(({ status }) => fullness(status) > 0 && fullness(status) < NEARLY_FULL);
  const reachable = isEtcdctl ? members.filter(({ member, status }) => status && member.clientURLs) : [own];
  const others = isEtcdctl ? [] : members.filter((state) => state !== own && state.status);
  const button = (step: Step) =>
    isOffered && (
      <button key={step.action} type="button" disabled={!step.isLocal && !own.status?.leader} onClick={() => setAsked(step)}>
        {step.action}
      </button>
    );
  return (
    <section class={`notice ${isRaised ? 'bad' : 'warn'}`} aria-label="Quota">
      <h2>{!isRaised ? 'The database is nearly full' : hasRoom ? 'NOSPACE: puts are refused until the alarm is disarmed' : 'NOSPACE: the database is full, and puts are refused'}</h2>
      {hasRoom && <p>No database that answers is near its quota now, so only the last step is left.</p>}
      <p>
        {full.length > 0 && `${listed(full.map((state) => `${nameOf(state)} ${state.status ? `uses ${usage(state.status)}` : 'has raised it'}`))}. `}
        {isRaised ? 'Reads and deletions still work.' : 'At the quota, all members refuse puts.'} Free up space with these steps, or restart the members
        with a larger <code>--quota-backend-bytes</code>.
      </p>
      <ol class="steps">
        <li>
          Delete keys that are not needed. The <a href={linkTo('space')}>Space page</a> shows what is large, and how much is history.
        </li>
        <li>
          Save a snapshot. Then drop the history, which frees space in the file.
          <div class="bar">
            {button({
              action: 'Compact',
              title: `Compact up to revision ${revision}?`,
              text: 'Older versions of all keys are dropped on all members, and deleted keys cannot be restored any more. Watchers that lag behind must start again.',
              run: () => compact(revision),
              done: `Compacted up to revision ${revision}.`,
            })}
            <code>etcdctl compact {revision}</code>
          </div>
        </li>
        <li>
          Shrink the file of each member.
          {isOffered && others.length > 0 && (
            <>
              {' '}
              This page can do that only for {nameOf(own)}. Use the command, or the console of each other member: <Consoles members={others} />.
            </>
          )}
          <div class="bar">
            {reachable.map((state) =>
              button({
                action: `Defragment ${nameOf(state)}`,
                title: `Defragment ${nameOf(state)}?`,
                text: `This rewrites its database file, and needs about ${size(number(state.status?.dbSizeInUse))} of free disk meanwhile. An etcd member serves no requests until it is done.`,
                run: () => callMember(state.member.ID, 'maintenance/defragment'),
                done: `Defragmented ${nameOf(state)}.`,
                isLocal: true,
              }),
            )}
            <code>etcdctl defrag --cluster</code>
          </div>
        </li>
        {isRaised && (
          <li>
            Allow puts again. By default retcd members do the last two steps by themselves once there has been free space for 30 seconds.
            <div class="bar">
              {button({
                action: 'Disarm',
                title: 'Disarm the alarm NOSPACE?',
                text: 'It comes back with the next put if a database is still full.',
                run: () => disarm(alarms),
                done: 'Disarmed the alarm.',
              })}
              <code>etcdctl alarm disarm</code>
            </div>
          </li>
        )}
      </ol>
      <p role="status">{reason ? `${reason} Use the commands.` : done}</p>
      {asked && (
        <Question
          title={asked.title}
          action={asked.action}
          needsLeader={!asked.isLocal}
          onConfirm={async () => {
            await asked.run();
            setDone(asked.done);
            onChange();
          }}
          onClose={() => setAsked(undefined)}
        >
          <p>{asked.text}</p>
        </Question>
      )}
    </section>
  );
}

/** Returns when the room is free, so that a defragmentation finds it. */
async function compact(revision: string): Promise<void> {
  try {
    await call('kv/compaction', { revision, physical: true });
  } catch (error) {
    if (!(error as Error).message.includes('has been compacted')) throw error;
  }
}
