import { expect, test } from 'vitest';
import { alarmsOf } from '../src/api/messages';
import { compareNames } from '../src/api/overview';
import { textColorOn } from '../src/parts/color';
import { linesOf } from '../src/parts/differences';
import { timeTicks, valueTicks } from '../src/parts/plot';
import { count, duration, listed, short, size } from '../src/parts/text';

test('numbers are short', () => {
  // As in the test of the commands' format.
  const sizes = { 0: '0 B', 9: '9 B', 999: '999 B', 1000: '1.0 kB', 9960: '10 kB', 10_500: '10 kB', 11_500: '12 kB', 24_576: '25 kB', 82_854_982: '83 MB', 2_147_483_648: '2.1 GB' };
  expect(Object.keys(sizes).map(Number).map(size)).toEqual(Object.values(sizes));
  expect([0, 0.5, 12, 1234, 2_500_000].map(short)).toEqual(['0', '0.50', '12', '1.2k', '2.5M']);
  expect([0, 0.00025, 0.0042, 0.25, 7, 600, 90_000, 400_000].map(duration)).toEqual(['0', '250 µs', '4.2 ms', '250 ms', '7.0 s', '10 min', '25 h', '4 days']);
  expect([0, 999.4, 999.5, -123_456, 1_234_567].map(count)).toEqual(['0', '999', '1\u202f000', '-123\u202f456', '1\u202f234\u202f567']);
  expect(short(99.7)).toBe('100');
});

test('names are ordered and listed as people expect', () => {
  expect(['m10', 'M3', 'm2', 'etcd-1-b', 'm', 'etcd-1-a'].sort(compareNames)).toEqual(['etcd-1-a', 'etcd-1-b', 'm', 'm2', 'M3', 'm10']);
  expect([[], ['a'], ['a', 'b'], ['a', 'b', 'c']].map(listed)).toEqual(['', 'a', 'a and b', 'a, b and c']);
});

test('the axes of a chart have round labels', () => {
  expect([0, 0.03, 1, 11, 400].map(valueTicks)).toEqual([[0], [0, 0.01, 0.02, 0.03], [0, 0.5, 1], [0, 5, 10, 15], [0, 100, 200, 300, 400]]);
  const labels = (from: Date, seconds: number) => timeTicks(from.getTime() / 1000, from.getTime() / 1000 + seconds).map(({ label }) => label);
  expect(labels(new Date(2026, 0, 9, 23, 51), 900)).toEqual(['23:55', '00:00', '00:05']);
  expect(labels(new Date(2026, 0, 9, 12), 4 * 86_400)).toEqual(['01-10', '01-11', '01-12', '01-13']);
});

test('only the lines around a change are shown', () => {
  const before = Array.from({ length: 30 }, (_, at) => `line ${at}`);
  const after = before.with(15, 'new');
  const shown = linesOf(before.join('\n'), after.join('\n')).map(({ sign, text }) => `${sign} ${text}`);
  expect(shown).toHaveLength(10);
  expect(shown).toContain('- line 15');
  expect(shown).toContain('+ new');
  expect(shown[0]).toBe('… 12 unchanged lines');
});

test('text is black on light colors and white on dark ones', () => {
  expect(['#ffffff', '#ffff00', '#ff0000', '#777777'].map(textColorOn)).toEqual(Array(4).fill('#000'));
  expect(['#000000', '#0000ff', '#c00000', '#747474'].map(textColorOn)).toEqual(Array(4).fill('#fff'));
});

test('alarms are read from the errors of a status', () => {
  expect(alarmsOf({ errors: ['etcdserver: no leader', 'memberID:18446744073709551615  alarm:NOSPACE', 'alarm:CORRUPT'] })).toEqual([
    { memberID: '18446744073709551615', alarm: 'NOSPACE' },
    { memberID: '0', alarm: 'CORRUPT' },
  ]);
});
