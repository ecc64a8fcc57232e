// Names and texts of users, shown so that no character hides or changes how the others read.

import { type Base64, keyText } from '../api/bytes';
import { codeOf, splitAtInvisible } from '../api/invisible';
import { shortened } from './text';

/** How many characters of a key are shown where there is no room for any number. */
export const NAME_MAX = 160;

/** The name of a key. One of more than `max` characters loses its middle. */
export function KeyName({ name, max = NAME_MAX }: { name: Base64; max?: number }) {
  return (
    <span class="key">
      <Escapes text={shortened(keyText(name), max)} />
    </span>
  );
}

/** Marks the escapes in what `keyText` has written. */
export function Escapes({ text }: { text: string }) {
  return marked(text.split(/((?:\\x\w\w|\\u\{\w+\})+)/), MARKS_MAX);
}

/** More marks than these would make the page slow; further ones are plain text. */
export const MARKS_MAX = 1000;

/** Any text, with a mark such as `U+202E` in the place of each invisible character. */
export function Text({ text, marks = MARKS_MAX }: { text: string; marks?: number }) {
  const parts = splitAtInvisible(text).map((part, at) => (at % 2 === 1 ? `U+${codeOf(part, 4).toUpperCase()}` : part));
  return marked(parts, marks);
}

/** Marks the parts at odd positions, but no more than `marks`. */
function marked(parts: string[], marks: number) {
  return (
    <>
      {parts.slice(0, 2 * marks).map((part, at) => (at % 2 === 1 ? <span class="escape">{part}</span> : part))}
      {parts.slice(2 * marks).join('')}
    </>
  );
}
