import { readdirSync, readFileSync } from 'node:fs';
import { gzipSync } from 'node:zlib';
import { expect, test } from 'vitest';

const DIST = new URL('../../dist/', import.meta.url);
const read = (name: string) => readFileSync(new URL(name, DIST), 'utf8');

/** A file, and all that it makes a browser load at once. */
function withImports(name: string): string[] {
  const named = read(name).matchAll(/(?:src=|href=|from|import)"\.\/([^"]+)"/g);
  return [name, ...[...named].flatMap(([, other = '']) => withImports(other))];
}

test('the first page of a member takes less than 30 kB', () => {
  const files = withImports('index.html');
  expect(files).toEqual(['index.html', 'console.js', 'console.css']);
  expect(files.reduce((sum, name) => sum + gzipSync(read(name)).length, 0)).toBeLessThan(30_000);
});

test('all files are of the kinds that a member serves, and have no hash in their names', () => {
  expect(readdirSync(DIST).filter((name) => !/^[a-z-]+\.(js|css|md|html)$/.test(name))).toEqual([]);
});
