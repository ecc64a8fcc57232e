import { expect, test } from 'vitest';
import { withoutPassword } from '../src/pages/access/limits';
import { fromText, prefixRange } from '../src/api/bytes';
import { described, explain, type Users } from '../src/pages/access/explain';

const key = (name: string) => ({ key: fromText(name) });
const prefix = (name: string) => prefixRange(fromText(name));
const between = (from: string, to: string) => ({ key: fromText(from), range_end: fromText(to) });

const all: Users = {
  isEnabled: true,
  users: [
    { name: 'billing', roles: ['reader', 'writer'] },
    { name: 'shards', roles: ['low', 'high'] },
    { name: 'guest', roles: [] },
    { name: 'root', roles: ['root'] },
  ],
  roles: [
    { name: 'reader', permissions: [{ ...prefix('app/'), role: 'reader' }] },
    { name: 'writer', permissions: [{ ...between('one', ''), permType: 'WRITE', role: 'writer' }] },
    { name: 'low', permissions: [{ ...between('a', 'job/5'), role: 'low' }] },
    { name: 'high', permissions: [{ ...between('job/5', '\0'), role: 'high' }] },
  ],
};

test('a refusal is explained by the rules of the members', () => {
  expect(explain(all, 'billing', 'READ', key('app/x'))).toEqual([true, 'the role reader may read the prefix app/']);
  expect(explain(all, 'billing', 'WRITE', key('app/x'))).toEqual([false, 'the role reader may only read the prefix app/']);
  expect(explain(all, 'billing', 'WRITE', key('one'))[0]).toBe(true);
  expect(explain(all, 'billing', 'WRITE', key('one/more'))[0]).toBe(false);
  expect(explain(all, 'guest', 'READ', key('one'))).toEqual([false, 'guest has no role']);
  expect(explain(all, 'root', 'WRITE', key('x'))[0]).toBe(true);
});

test('a range needs permission for all of it, which several roles may give', () => {
  expect(explain(all, 'billing', 'READ', prefix('app/'))[0]).toBe(true);
  expect(explain(all, 'billing', 'READ', prefix('app'))).toEqual([false, 'no role of billing (reader, writer) may read all of these keys']);
  expect(explain(all, 'billing', 'WRITE', prefix('one'))[0]).toBe(false);
  expect(explain(all, 'shards', 'READ', prefix('job/'))).toEqual([true, 'the role low may read the range [a, job/5), and the role high may read all keys from job/5']);
  expect(explain(all, 'shards', 'READ', prefix(''))[0]).toBe(false);
});

test('a password in the name of a limit is hidden', () => {
  const names = ['root:secret', 'billing:a:b', 'billing', 'billing:eu', 'system:node:a', '::1'];
  expect(names.map((name) => withoutPassword(name, ['billing', 'billing:eu']))).toEqual(['root:...', 'billing:...', ...names.slice(2)]);
});

test('a range from the empty key has all keys', () => {
  expect(described({ ...between('', '\0'), permType: 'READWRITE', role: 'root' })).toBe('read and write all keys');
});
