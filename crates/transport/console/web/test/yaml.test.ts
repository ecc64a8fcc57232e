import { expect, test } from 'vitest';
import { isYaml, yamlTokens } from '../src/values/yaml';

const tokens = (...lines: string[]): string[] => {
  const text = lines.join('\n');
  return [...yamlTokens(text)].map(({ kind, start, end }) => `${kind} ${text.slice(start, end)}`);
};

test('keys and scalars are distinguished', () => {
  expect(tokens('image: nginx:1.29 # pinned', 'ports:', '- 80', '- - -1.5e3', '"a: b": "7"', 'f:spec: null', "on: 'it''s'", 'ip: 10.0.0.1', 'up: &x true')).toEqual([
    ...['name image', 'string nginx:1.29', 'comment # pinned', 'name ports', 'numeric 80', 'numeric -1.5e3', 'name "a: b"', 'string "7"'],
    ...['name f:spec', 'literal null', 'name on', "string 'it''s'", 'name ip', 'string 10.0.0.1', 'name up', 'literal true'],
  ]);
});

test('a block scalar is one string, whatever it contains', () => {
  expect(tokens('- run: |-', '    a: 1', '', '    # b', '  next: 2')).toEqual(['name run', 'string     a: 1\n\n    # b', 'name next', 'numeric 2']);
  expect(tokens('- >', '  true', '- true')).toEqual(['string   true', 'literal true']);
});

test('scalars and collections continue on further lines', () => {
  expect(tokens('a: "one', '  b: two"', 'c: three', '  4')).toEqual(['name a', 'string "one\n  b: two"', 'name c', 'string three', 'string   4']);
  expect(tokens('a: {b: [1, x y],', '  "c": ~}', 'd: []')).toEqual(['name a', 'name b', 'numeric 1', 'string x y', 'name "c"', 'literal ~', 'name d']);
});

test('tokens of any text are in order, and never split CR from LF', () => {
  const pieces = ['a', '1', ' ', '  ', ': ', ':', '- ', '\n', '\r\n', '\r', '"', "'", '\\', '#', '|', '[', ']', '{', '}', ',', '&', '---', '\u2028'];
  let seed = 1;
  const piece = (): string => pieces[(seed = (seed * 48_271) % 2_147_483_647) % pieces.length] ?? '';
  for (let round = 0; round < 5000; round += 1) {
    const text = Array.from({ length: 20 }, piece).join('');
    const bounds = [...yamlTokens(text)].flatMap(({ start, end }) => [start, end]);
    const isWrong = (bound: number, at: number): boolean => bound < (bounds[at - 1] ?? 0) || bound > text.length || text.slice(bound - 1, bound + 1) === '\r\n';
    expect(bounds.filter(isWrong), JSON.stringify(text)).toEqual([]);
  }
});

test.for(['key: value\n', 'x', '1', ' ', 'x ', '- ', '[', '"', '\\"', "'", '\n', ' "\n', '! '])('a megabyte of %j is scanned in linear time', (piece) => {
  for (const start of ['', 'a: ', 'a: "', 'a: [', 'a: |\n ']) {
    const text = start + piece.repeat(1_000_000 / piece.length);
    expect([...yamlTokens(text)].at(-1)?.end ?? 0).toBeLessThanOrEqual(text.length);
  }
});

test('stored text counts as YAML only if it is a mapping', () => {
  const yaml = ['a: 1\nb: 2', '# settings\n---\nlist:\n- x: 1\ntext: |\n  any thing\n'];
  const other = ['', 'error: not found', 'Welcome.\na: 1\nb: 2', 'From: a\nTo: b\n\nHello', '{"a": 1, "b": 2,}', 'a=1\nb=2'];
  expect([...yaml, ...other].filter(isYaml)).toEqual(yaml);
});
