import { expect, test } from 'vitest';
import type { MemberOverview } from '../src/api/overview';
import { successOf } from '../src/pages/clients';
import { backupOf, encryptionOf, problemsOf } from '../src/pages/cluster/figures';
import type { Report } from '../src/pages/cluster/health';

const members = (...all: Partial<MemberOverview>[]): MemberOverview[] => all.map((member, at) => ({ state: { member: { ID: `${at}`, name: `m${at}` } }, ...member }));
const retcd = { release: 'retcd 1.0.0', encryption: {} };

test('the backup is on only while a member writes it and none reports a problem', () => {
  const value = (...backups: NonNullable<MemberOverview['backup']>[]) => backupOf(members(retcd, ...backups.map((backup) => ({ ...retcd, backup })))).value;
  expect([value(), value({}), value({ is_writing: true }, {}), value({ is_writing: true }, { problem: 'behind' })]).toEqual(['Off', 'Waiting', 'On', 'Failing']);
  expect(backupOf(members(retcd, {})).detail).toBe('unknown for m1');
});

test('encryption is on only if no member is known to lack it', () => {
  const encrypted = { ...retcd, encryption: { key_id: 'abc' } };
  expect(encryptionOf(members(retcd)).value).toBe('Off');
  expect(encryptionOf(members(encrypted, { release: 'etcd 3.7.4' }))).toMatchObject({ value: 'Partial', detail: 'off at m1' });
  expect(encryptionOf(members(encrypted, {}))).toMatchObject({ value: 'On', detail: 'unknown for m1' });
  expect(encryptionOf(members({ ...retcd, encryption: { key_id: 'abc', is_changing: true } })).value).toBe('Changing');
});

test('the alarm tile says "None" only without findings', () => {
  const report = (...severities: string[]): Report => ({ findings: severities.map((severity) => ({ id: severity, severity })) }) as Report;
  expect(problemsOf([], report(), report()).value).toBe('None');
  expect(problemsOf([], report('warning'), report('warning')).value).toBe('1 warning');
  expect(problemsOf([], report('warning'), report('critical'))).toMatchObject({ value: '1 critical', level: 'bad' });
  expect(problemsOf([{ alarm: 'CORRUPT', memberID: '1' }], report('critical'), undefined).value).toBe('CORRUPT');
});

test('a slow request that succeeded says so', () => {
  expect([0, 12].map(successOf)).toEqual(['OK', 'OK, 12 B']);
});
