import { expect, test } from 'vitest';
import { alarmsOf, type MemberState } from '../src/api/messages';
import { healthOf, verdictOf } from '../src/pages/cluster/health';

/** A letter for each member: a voter that is up or down, an arbiter, a learner that is down, or a member of etcd. */
function verdict(letters: string, hasLeader = true): string {
  const states = {
    u: { status: {} },
    a: { status: {} },
    d: { error: 'refused' },
    l: { error: 'refused' },
    e: { error: 'a member of etcd tells its state only to clients' },
  };
  const members = [...letters].map((letter, at): MemberState => ({
    member: { ID: String(at), isLearner: letter === 'l' },
    ...states[letter as keyof typeof states],
  }));
  const arbiters = [...letters].flatMap((letter, at) => (letter === 'a' ? [String(at)] : []));
  const { level, text } = verdictOf(healthOf(members, arbiters), hasLeader);
  return `${level}: ${text}`;
}

test.each([
  ['u', 'warn: Losing the only voting member stops writes'],
  ['uu', 'warn: One more loss stops writes'],
  ['uuu', 'good: The cluster survives the loss of 1 member'],
  ['uud', 'warn: One more loss stops writes'],
  ['uuud', 'warn: One more loss stops writes'],
  ['uuuuu', 'good: The cluster survives the loss of 2 members'],
  ['uuuud', 'warn: The cluster survives the loss of 1 more member'],
  ['uuull', 'good: The cluster survives the loss of 1 member'],
  ['uee', 'good: The cluster survives the loss of 1 member'],
  ['uua', 'good: The cluster survives the loss of 1 member'],
  ['uaa', 'warn: One more loss stops writes'],
  ['udd', 'bad: No quorum can be reached from here'],
])('the members %s with a leader', (letters, expected) => expect(verdict(letters)).toBe(expected));

test('without a leader, a lost majority is not mistaken for an election', () => {
  expect(verdict('udd', false)).toBe('bad: No quorum: writes have stopped');
  expect(verdict('uud', false)).toBe('bad: No leader: writes wait for an election');
});

test('alarms are read from the errors of a status', () => {
  expect(alarmsOf({ errors: ['etcdserver: no leader', 'memberID:18446744073709551615 alarm:NOSPACE', 'alarm:CORRUPT'] })).toEqual([
    { memberID: '18446744073709551615', alarm: 'NOSPACE' },
    { memberID: '0', alarm: 'CORRUPT' },
  ]);
});

test('a member that answers is no copy of the data while the leader says that it lags', () => {
  const members = ['1', '2', '3'].map((ID): MemberState => ({ member: { ID }, status: {} }));
  const needed = { answers: true, is_caught_up: true, is_needed: true };
  const voters = [{ member: '1', ...needed }, { member: '2', answers: true }, { member: '3', ...needed }];
  const health = healthOf(members, ['3'], { voters, copies: 1 });
  expect([health.unfit, health.spare]).toEqual([[members[1]], 0]);
  expect(verdictOf(health, true).text).toBe('Only one copy of the data is left');
  expect(verdictOf(healthOf(members, [], { voters, copies: 2 }), true).text).toBe('One more loss stops writes');
});
