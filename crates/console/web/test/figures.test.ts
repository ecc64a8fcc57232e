import { expect, test } from 'vitest';
import type { MemberOverview } from '../src/api/overview';
import { backupOf, encryptionOf } from '../src/pages/cluster/figures';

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
