// The tables of members and of the times between them.

import { visible } from '../../api/invisible';
import { hex, isAlarmText, type Kinds, type MemberState, number } from '../../api/messages';
import { nameOf } from '../../api/overview';
import { Table } from '../../parts/table';
import { count, duration, size } from '../../parts/text';
import { isEtcdctl } from '../../settings';
import type { Change } from './changes';
import { healthOf, type Report } from './health';
import { Quota } from './quota';

interface Props {
  members: MemberState[];
  own: MemberState;
  kinds: Kinds;
  health: Report | undefined;
  /** By member ID. */
  releases: Map<string, string | undefined>;
  /** The attributes of the buttons. */
  guard: { disabled: boolean; title?: string };
  /** Undefined if no changes are offered. */
  onChange: ((change: Change) => void) | undefined;
}

export function MemberTable(props: Props) {
  return (
    <Table
      label="Members"
      kind="cards"
      hasButtons={props.onChange !== undefined}
      head={
        <>
          <th>Member</th>
          <th>Role</th>
          <th>Release</th>
          <th class="number">Term</th>
          <th class="number">Applied</th>
          <th class="number">Lag</th>
          <th class="number">Database and quota</th>
          <th class="number">Reclaimable</th>
        </>
      }
    >
      {props.members.map((state) => (
        <MemberRow key={state.member.ID} state={state} {...props} />
      ))}
    </Table>
  );
}

function MemberRow({ state, members, own, kinds, health, releases, guard, onChange }: Props & { state: MemberState }) {
  const { member, status, error } = state;
  const found = healthOf(health, state);
  const answers = status !== undefined || found?.state === 'up';
  const color = { working: 'good', failed: answers ? 'warn' : 'bad', unknown: 'dim' }[found?.health ?? 'unknown'];
  const committed = Math.max(...members.map((other) => number(other.status?.raftIndex)));
  const applied = number(status?.raftAppliedIndex);
  const kind = kinds.observers?.includes(member.ID) ? 'observer' : kinds.arbiters?.includes(member.ID) ? 'arbiter' : undefined;
  const isLeader = (status ?? own.status)?.leader === member.ID;
  const role = kind ?? (isLeader ? 'leader' : member.isLearner ? 'learner' : 'follower');
  // Alarms are the same at all members, and are explained above the table.
  const errors = error ? [error] : (status?.errors ?? []).filter((text) => !isAlarmText(text));
  const cell = (label: string, content: preact.ComponentChildren) => (
    <td data-label={label} class="number">
      {status && content}
    </td>
  );
  return (
    <tr>
      <th scope="row">
        <span class={`dot ${color}`} />
        {nameOf(state)} {state === own && !isEtcdctl && <span class="tag dim">this one</span>}
        <small>
          {hex(member.ID)} {visible((member.clientURLs ?? []).join(' '))}
        </small>
        {errors.map((text) => (
          <small key={text} class={answers && error ? undefined : 'bad'}>
            {visible(text)}
          </small>
        ))}
      </th>
      <td data-label="Role">{answers ? role : <span class="bad">no answer{(kind || member.isLearner) && ` (${role})`}</span>}</td>
      <td data-label="Release">{visible(releases.get(member.ID) ?? '')}</td>
      {cell('Term', status?.raftTerm ? count(number(status.raftTerm)) : '–')}
      {cell('Applied', count(applied))}
      {cell('Lag', count(committed - Math.min(committed, applied)))}
      <td data-label="Database" class="number wide">
        {status && <Quota status={status} />}
      </td>
      {cell('Reclaimable', size(Math.max(0, number(status?.dbSize) - number(status?.dbSizeInUse))))}
      {onChange && (
        <td class="buttons">
          {role === 'learner' && (
            <button type="button" {...guard} onClick={() => onChange({ kind: 'promote', of: state })}>
              Promote
            </button>
          )}
          {role === 'follower' && answers && (
            <button type="button" {...guard} onClick={() => onChange({ kind: 'lead', of: state })}>
              Make leader
            </button>
          )}
          {members.some((other) => other !== state && !other.member.isLearner) && (
            <button type="button" {...guard} class="danger" onClick={() => onChange({ kind: 'remove', of: state })}>
              Remove
            </button>
          )}
        </td>
      )}
    </tr>
  );
}

export function RoundTrips({ members }: { members: MemberState[] }) {
  const head = members.map((to) => (
    <th key={to.member.ID} class="number">
      {nameOf(to)}
    </th>
  ));
  return (
    <section>
      <h2>Round-trip time</h2>
      <Table label="Round-trip time" kind="matrix" head={[<th key="from">From</th>, ...head]}>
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
      </Table>
    </section>
  );
}
