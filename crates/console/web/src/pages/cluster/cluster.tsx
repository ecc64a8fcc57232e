// The members, how they are, and changes of the membership.

import { useState } from 'preact/hooks';
import { call } from '../../api/client';
import { useRead } from '../../api/hooks';
import { type Alarm, hex, type Kinds, type MemberState, type Members, number, type Reply } from '../../api/messages';
import { canEdit } from '../../mode';
import { Question } from '../../parts/dialog';
import { Problem } from '../../parts/notes';
import { count, duration, size } from '../../parts/text';

type Change = { kind: 'lead' | 'promote' | 'remove'; of: MemberState } | { kind: 'add' };

const nameOf = ({ member }: MemberState) => member.name || hex(member.ID);

function kindOf({ member }: MemberState, kinds?: Kinds) {
  if (kinds?.observers?.includes(member.ID)) return 'observer';
  return kinds?.arbiters?.includes(member.ID) ? 'arbiter' : undefined;
}

export function Cluster() {
  const { data, error, refresh } = useRead((signal) => call<Members>('inspection/members', {}, signal), [], 2000);
  const kinds = useRead((signal) => call<Kinds>('inspection/kinds', {}, signal), [], 2000).data;
  const [change, setChange] = useState<Change>();
  const members = [...(data?.members ?? [])].sort((a, b) => nameOf(a).localeCompare(nameOf(b), 'en', { numeric: true }));
  const statuses = members.flatMap((state) => state.status ?? []);
  const committed = Math.max(0, ...statuses.map((status) => number(status.raftIndex)));
  const leader = statuses.find((status) => status.leader)?.leader;
  const voters = members.filter((state) => !state.member.isLearner);
  const answering = voters.filter((state) => state.status).length;
  return (
    <>
      <div class="title">
        <h1>Cluster</h1>
        {data && (
          <p class={leader && answering === voters.length ? 'good' : 'bad'}>
            {leader
              ? `${answering} of ${voters.length} voting members answer`
              : 'No leader: reads of this member go on, writes wait'}
          </p>
        )}
        {canEdit && (
          <button type="button" onClick={() => setChange({ kind: 'add' })}>
            Add a member
          </button>
        )}
      </div>
      {error && <Problem error={error} />}
      {data && <Alarms />}
      {members.length > 0 && (
        <div class="scroll">
          <table class="cards">
            <thead>
              <tr>
                <th>Member</th>
                <th>Role</th>
                <th>Version</th>
                <th class="number">Term</th>
                <th class="number">Applied</th>
                <th class="number">Behind</th>
                <th class="number">Database</th>
                <th class="number">Free in it</th>
                {canEdit && <th />}
              </tr>
            </thead>
            <tbody>
              {members.map((state) => (
                <MemberRow
                  key={state.member.ID}
                  state={state}
                  kind={kindOf(state, kinds)}
                  isLeader={state.member.ID === leader}
                  committed={committed}
                  onChange={(kind) => setChange({ kind, of: state })}
                />
              ))}
            </tbody>
          </table>
        </div>
      )}
      {members.length > 1 && <RoundTrips members={members} />}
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

interface RowProps {
  state: MemberState;
  kind: ReturnType<typeof kindOf>;
  isLeader: boolean;
  committed: number;
  onChange: (kind: 'lead' | 'promote' | 'remove') => void;
}

function MemberRow({ state, kind, isLeader, committed, onChange }: RowProps) {
  const { member, status, error } = state;
  const applied = number(status?.raftAppliedIndex);
  const total = number(status?.dbSize);
  const role = kind ?? (isLeader ? 'leader' : member.isLearner ? 'learner' : 'follower');
  return (
    <tr>
      <th scope="row">
        <span class={`dot ${status ? (status.errors?.length ? 'warn' : 'good') : 'bad'}`} />
        {nameOf(state)}
        <small>
          {hex(member.ID)} {(member.clientURLs ?? []).join(' ')}
        </small>
        {[...(status?.errors ?? []), ...(error ? [error] : [])].map((text) => (
          <small key={text} class="bad">
            {text}
          </small>
        ))}
      </th>
      <td data-label="Role">{status ? role : <span class="bad">no answer</span>}</td>
      <td data-label="Version">{status?.version}</td>
      <td data-label="Term" class="number">
        {status && count(number(status.raftTerm))}
      </td>
      <td data-label="Applied" class="number">
        {status && count(applied)}
      </td>
      <td data-label="Behind" class="number">
        {status && count(Math.max(0, committed - applied))}
      </td>
      <td data-label="Database" class="number">
        {status && size(total)}
      </td>
      <td data-label="Free in it" class="number">
        {status && size(total - number(status.dbSizeInUse))}
      </td>
      {canEdit && (
        <td class="buttons">
          {member.isLearner && !kind && (
            <button type="button" onClick={() => onChange('promote')}>
              Promote
            </button>
          )}
          {!member.isLearner && !kind && !isLeader && status && (
            <button type="button" onClick={() => onChange('lead')}>
              Make leader
            </button>
          )}
          <button type="button" class="danger" onClick={() => onChange('remove')}>
            Remove
          </button>
        </td>
      )}
    </tr>
  );
}

function RoundTrips({ members }: { members: MemberState[] }) {
  return (
    <section>
      <h2>Time to another member and back</h2>
      <div class="scroll">
        <table class="matrix">
          <thead>
            <tr>
              <th>From</th>
              {members.map((to) => (
                <th key={to.member.ID} class="number">
                  {nameOf(to)}
                </th>
              ))}
            </tr>
          </thead>
          <tbody>
            {members.map((from) => (
              <tr key={from.member.ID}>
                <th scope="row">{nameOf(from)}</th>
                {members.map((to) => {
                  const trip = from.round_trips?.find((other) => other.member === to.member.ID);
                  return (
                    <td key={to.member.ID} class="number">
                      {trip ? duration(trip.seconds ?? 0) : from === to ? '' : '–'}
                    </td>
                  );
                })}
              </tr>
            ))}
          </tbody>
        </table>
      </div>
    </section>
  );
}

const ALARMS = {
  NOSPACE: 'The quota of the database is used up: only reads and deletions are accepted. Compact, defragment, then clear the alarm.',
  CORRUPT: 'The data of this member differs from that of the others. Replace the member, then clear the alarm.',
};

function Alarms() {
  const { data, error, refresh } = useRead(
    (signal) => call<Reply & { alarms?: Alarm[] }>('maintenance/alarm', { action: 'GET' }, signal),
    [],
    5000,
  );
  const [cleared, setCleared] = useState<Alarm>();
  return (
    <>
      {error && <Problem error={error} />}
      {data?.alarms?.map((alarm) => (
        <p key={`${alarm.memberID} ${alarm.alarm}`} class="alarm" role="alert">
          <strong>
            {alarm.alarm} at {hex(alarm.memberID)}
          </strong>{' '}
          {alarm.alarm && ALARMS[alarm.alarm]}
          {canEdit && (
            <button type="button" onClick={() => setCleared(alarm)}>
              Clear
            </button>
          )}
        </p>
      ))}
      {cleared && (
        <Question
          title={`Clear the alarm ${cleared.alarm}?`}
          action="Clear"
          onConfirm={async () => void (await call('maintenance/alarm', { ...cleared, action: 'DEACTIVATE' }))}
          onClose={() => {
            setCleared(undefined);
            refresh();
          }}
        >
          <p>It comes back if its cause is still there.</p>
        </Question>
      )}
    </>
  );
}

function ChangeDialog({ change, onClose }: { change: Change; onClose: () => void }) {
  const [urls, setUrls] = useState('');
  const [isLearner, setLearner] = useState(true);
  if (change.kind === 'add') {
    const peerURLs = urls.split(/[\s,]+/).filter((url) => url !== '');
    return (
      <Question
        title="Add a member"
        action="Add"
        isReady={peerURLs.length > 0}
        onConfirm={async () => void (await call('cluster/member/add', { peerURLs, isLearner }))}
        onClose={onClose}
      >
        <label>
          Peer URLs of the new member
          <input value={urls} onInput={(event) => setUrls(event.currentTarget.value)} placeholder="https://10.0.0.4:2380" autofocus />
        </label>
        <label class="check">
          <input type="checkbox" checked={isLearner} onChange={(event) => setLearner(event.currentTarget.checked)} />
          As a learner, which gets the data before it votes
        </label>
        <p>Then start it with --initial-cluster-state=existing.</p>
      </Question>
    );
  }
  const ID = change.of.member.ID;
  const name = nameOf(change.of);
  const questions = {
    lead: {
      title: `Make ${name} the leader?`,
      text: 'Writes wait for some milliseconds while the leadership moves.',
      action: 'Make leader',
      path: 'operations/transfer-leadership',
      body: { targetID: ID },
    },
    promote: {
      title: `Let ${name} vote?`,
      text: 'It must have nearly all of the data.',
      action: 'Promote',
      path: 'cluster/member/promote',
      body: { ID },
    },
    remove: {
      title: `Remove ${name}?`,
      text: 'It stops, and can never come back with this data.',
      action: 'Remove',
      path: 'cluster/member/remove',
      body: { ID },
    },
  };
  const { title, text, action, path, body } = questions[change.kind];
  return (
    <Question
      title={title}
      action={action}
      isDangerous={change.kind === 'remove'}
      onConfirm={async () => void (await call(path, body))}
      onClose={onClose}
    >
      <p>{text}</p>
    </Question>
  );
}
