import { expect, test, vi } from 'vitest';
import { splitAtInvisible, visible } from '../src/api/invisible';
import { Tree } from '../src/pages/keys/tree-nodes';
import { shortened } from '../src/parts/text';
import { plainForms } from '../src/values/forms';

// Every prefix has one folder.
vi.mock('../src/api/client', () => ({
  call: (_: string, { prefix }: { prefix: string }) => Promise.resolve({ children: [{ name: btoa(`${atob(prefix)}/`), keys: '1' }] }),
}));
vi.mock('../src/api/rights', () => ({}));

test('a deep key opens a bounded number of folders', async () => {
  const tree = new Tree('', '/');
  await tree.start();
  expect(await tree.reveal(btoa('/'.repeat(50_000)))).toMatchObject({ isFolder: true, isOpen: false });
  expect(tree.rows().length).toBeLessThan(40);
});

test.for([1, 30, 199, 50_000])('no form of JSON with %i levels is huge', (depth) => {
  const json = `${'['.repeat(depth)}${'0,'.repeat(50_000)}0${']'.repeat(depth)}`;
  for (const form of plainForms(new TextEncoder().encode(json))) expect(form.text().length).toBeLessThan(10_000_000);
});

test('a long name loses its middle, between characters', () => {
  for (let length = 3; length < 30; length += 1) expect(shortened(`a${'😀'.repeat(length)}z`, 4)).toBe('a😀…😀z');
  expect(shortened('😀😀😀😀', 4)).toBe('😀😀😀😀');
});

test('bidirectional controls are visible', () => {
  for (const control of '\u061c\u200e\u200f\u202a\u202b\u202c\u202d\u202e\u2066\u2067\u2068\u2069') {
    expect(visible(control)).toMatch(/^\\u/);
    expect(splitAtInvisible(`a${control}b`)).toEqual(['a', control, 'b']);
  }
});
