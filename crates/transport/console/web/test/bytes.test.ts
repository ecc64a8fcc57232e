import { expect, test } from 'vitest';
import { fromBytes, fromText, keyOf, keyText, prefixEnd, prefixRange, toBytes } from '../src/api/bytes';
import { splitAtInvisible } from '../src/api/invisible';

test('keys of any bytes can be read and typed', () => {
  const keys = ['plain/key', 'ümlaut', 'back\\slash', 'tab\there', '\\x41'].map(fromText);
  keys.push(fromBytes(Uint8Array.of(0, 0x2f, 0xff, 0x5c, 0x61)));
  for (const key of keys) expect(keyOf(keyText(key))).toBe(key);
  expect(keys.map(keyText)).toEqual(['plain/key', 'ümlaut', 'back\\x5cslash', 'tab\\x09here', '\\x5cx41', '\\x00/\\xff\\x5ca']);
});

test('invisible characters in keys are written out, and can be typed so', () => {
  const keys = ['a\u202eb', '\ufeffstart', 'no\u00a0break', 'tag\u{e0041}', '\u0085', ' a b ', '\\u{41}', 'שלום'].map(fromText);
  for (const key of keys) expect(keyOf(keyText(key))).toBe(key);
  expect(keys.map(keyText)).toEqual(['a\\u{202e}b', '\\u{feff}start', 'no\\u{00a0}break', 'tag\\u{e0041}', '\\u{0085}', '\\x20a b\\x20', '\\x5cu{41}', 'שלום']);
  expect(keyOf('\\u{110000}')).toBe(fromText('\\u{110000}'));
});

test('in longer text, ends of lines and whole emoji are not marked', () => {
  expect(splitAtInvisible('a\tb\r\nc\n❤\ufe0f\u200d🔥')).toHaveLength(1);
  expect(splitAtInvisible('a\u200db\rc\u2066')).toEqual(['a', '\u200d', 'b', '\r', 'c', '\u2066', '']);
});

test('large values pass through base64', () => {
  const bytes = new Uint8Array(200_000).map((_, at) => at);
  expect(toBytes(fromBytes(bytes))).toEqual(bytes);
});

test('a prefix is a range up to the next string that does not have it', () => {
  const end = (...bytes: number[]) => [...prefixEnd(Uint8Array.from(bytes))];
  expect([end(0x61, 0x2f), end(0x61, 0xff), end(0xff), end()]).toEqual([[0x61, 0x30], [0x62], [0], [0]]);
  expect(prefixRange('')).toEqual({ key: 'AA==', range_end: 'AA==' });
});
