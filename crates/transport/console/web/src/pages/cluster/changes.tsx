// Changes of the membership and of the leader.

import { useState } from 'preact/hooks';
import { call } from '../../api/client';
import { visible } from '../../api/invisible';
import type { MemberState } from '../../api/messages';
import { nameOf } from '../../api/overview';
import { Question } from '../../parts/dialog';
import { listed } from '../../parts/text';
import { healthOf, type Report, votersOf } from './health';

export type Change = { kind: 'lead' | 'promote' | 'remove'; of: MemberState } | { kind: 'add' };

export function ChangeDialog({ change, health, onClose }: { change: Change; health: Report | undefined; onClose: () => void }) {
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
        <p>Then start it with <code>--initial-cluster-state=existing</code>.</p>
      </Question>
    );
  }
  const ID = change.of.member.ID;
  const name = nameOf(change.of);
  const doubtful = (health ? votersOf(health) : []).filter((voter) => voter.health !== 'working');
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
      {change.kind === 'remove' && health?.findings.some(({ id }) => id === 'alarm-corrupt') && (
        <p class="notice warn">
          The CORRUPT alarm may name a healthy member. Remove only a member that the plan of <code>etcdctl doctor</code> removes.
        </p>
      )}
      {change.kind === 'remove' && !change.of.member.isLearner && doubtful.length > 0 && healthOf(health, change.of)?.health === 'working' && (
        <p class="notice warn">
          {name} works, while {listed(doubtful.map((voter) => visible(voter.name)))} {doubtful.length === 1 ? 'is' : 'are'} not known to. Repair those members first: the cluster
          refuses a removal that costs it the quorum.
        </p>
      )}
    </Question>
  );
}
