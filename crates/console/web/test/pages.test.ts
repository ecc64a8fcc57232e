// @vitest-environment node
import { expect, test, vi } from 'vitest';
import { fromText } from '../src/api/bytes';
import { linesOf } from '../src/parts/differences';
import { roundUp } from '../src/parts/plot';
import { count, duration, short, size } from '../src/parts/text';

vi.stubGlobal('location', { hash: '' });

test('numbers are short', () => {
  // As in the test of the commands' format.
  const sizes = { 0: '0 B', 9: '9 B', 999: '999 B', 1000: '1.0 kB', 9960: '10 kB', 10_500: '10 kB', 11_500: '12 kB', 24_576: '25 kB', 82_854_982: '83 MB', 2_147_483_648: '2.1 GB' };
  expect(Object.keys(sizes).map(Number).map(size)).toEqual(Object.values(sizes));
  expect([0, 0.5, 12, 1234, 2_500_000].map(short)).toEqual(['0', '0.50', '12', '1.2k', '2.5M']);
  expect([0, 0.00025, 0.0042, 0.25, 7, 600, 90_000, 400_000].map(duration)).toEqual(['0', '250 µs', '4.2 ms', '250 ms', '7.0 s', '10 min', '25 h', '4 days']);
  expect(count(1234567)).toBe('1\u202f234\u202f567');
  expect([0, 0.03, 1, 11, 49, 51].map(roundUp)).toEqual([1, 0.05, 1, 20, 50, 100]);
});

test('only the lines around a change are shown', () => {
  const before = Array.from({ length: 30 }, (_, at) => `line ${at}`);
  const after = before.with(15, 'new');
  const shown = linesOf(before.join('\n'), after.join('\n')).map(({ sign, text }) => `${sign} ${text}`);
  expect(shown).toHaveLength(10);
  expect(shown).toContain('- line 15');
  expect(shown).toContain('+ new');
  expect(shown[0]).toBe('… 12 equal lines');
});

test('a refusal is explained by the rules of the members', async () => {
  const { explain } = await import('../src/pages/access/access');
  const range = { key: fromText('app/'), range_end: fromText('app0') };
  const roles = [
    { name: 'reader', permissions: [{ ...range, role: 'reader' }] },
    { name: 'writer', permissions: [{ key: fromText('one'), range_end: '', permType: 'WRITE' as const, role: 'writer' }] },
  ];
  const users = [{ name: 'billing', roles: ['reader', 'writer'] }, { name: 'guest', roles: [] }, { name: 'root', roles: ['root'] }];
  const all = { isEnabled: true, users, roles };
  expect(explain(all, 'billing', 'READ', 'app/x')).toEqual([true, 'the role reader may read all that begins with app/']);
  expect(explain(all, 'billing', 'WRITE', 'app/x')).toEqual([false, 'the role reader may only read all that begins with app/']);
  expect(explain(all, 'billing', 'WRITE', 'one')[0]).toBe(true);
  expect(explain(all, 'billing', 'WRITE', 'one/more')[0]).toBe(false);
  expect(explain(all, 'guest', 'READ', 'one')).toEqual([false, 'guest has no role']);
  expect(explain(all, 'root', 'WRITE', 'x')[0]).toBe(true);
  expect(explain({ ...all, isEnabled: false }, 'guest', 'READ', 'one')[0]).toBe(true);
});
