// YAML with syntax colors.

import type { ComponentChild } from 'preact';
import { splitAtInvisible } from '../api/invisible';
import { yamlTokens } from '../values/yaml';
import { MARKS_MAX, Text } from './name';

/** More colored tokens than these would make the page slow; the text after them has no colors. */
const TOKENS_MAX = 10_000;

export function YamlText({ text }: { text: string }) {
  const marks = (splitAtInvisible(text).length - 1) / 2;
  // Each token would get its own allowance of marks.
  if (marks > MARKS_MAX) return <Text text={text} />;
  const slice = (start: number, end?: number): ComponentChild => (marks === 0 ? text.slice(start, end) : <Text text={text.slice(start, end)} />);
  const parts: ComponentChild[] = [];
  let at = 0;
  for (const { kind, start, end } of yamlTokens(text)) {
    parts.push(slice(at, start), <span class={kind}>{slice(start, end)}</span>);
    at = end;
    if (parts.length >= 2 * TOKENS_MAX) break;
  }
  return <>{[...parts, slice(at)]}</>;
}
