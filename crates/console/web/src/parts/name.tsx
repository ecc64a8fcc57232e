// Names and texts of users, shown so that no character hides or changes how the others read.

import { type Base64, keyText } from '../api/bytes';
import { codeOf, splitAtInvisible } from '../api/invisible';

/** How many characters of a key are shown where there is no room for any number. */
export const NAME_MAX = 160;

/** The name of a key. One of more than `max` characters loses its middle. */
export function KeyName({ name, max = NAME_MAX }: { name: Base64; max?: number }) {
  const letters = [...keyText(name)];
  const shown = letters.length > max ? [...letters.slice(0, max / 2), '…', ...letters.slice(-max / 2)] : letters;
  return (
    <span class="key">
      <Escapes text={shown.join('')} />
    </span>
  );
}

/** Marks the escapes in what `keyText` has written. */
export function Escapes({ text }: { text: string }) {
  return <>{text.split(/((?:\\x\w\w|\\u\{\w+\})+)/).map((part, at) => (at % 2 === 1 ? <span class="escape">{part}</span> : part))}</>;
}

/** More marks than these would make the page slow; further ones are plain text. */
export const MARKS_MAX = 1000;

/** Any text, with a mark such as `U+202E` in the place of each invisible character. */
export function Text({ text }: { text: string }) {
  const parts = splitAtInvisible(text).map((part, at) => (at % 2 === 1 ? `U+${codeOf(part, 4).toUpperCase()}` : part));
  return (
    <>
      {parts.slice(0, 2 * MARKS_MAX).map((part, at) => (at % 2 === 1 ? <span class="escape">{part}</span> : part))}
      {parts.slice(2 * MARKS_MAX).join('')}
    </>
  );
}
