// Characters that cannot be seen, pass for a space, or turn the text around them round.

/** Not a literal, since a browser takes milliseconds to load Unicode properties, and most names are ASCII. */
const INVISIBLE = '(?! )[\\p{Cc}\\p{Cf}\\p{Z}\\p{Default_Ignorable_Code_Point}]';

export const codeOf = (letter: string, digits: number) => (letter.codePointAt(0) ?? 0).toString(16).padStart(digits, '0');

/** A name with its invisible characters written as `\x09` and `\u{202e}`. */
export function visible(name: string): string {
  if (!/[^ -~]/.test(name)) return name;
  return name.replace(new RegExp(INVISIBLE, 'gu'), (letter) => (letter < '\x80' ? `\\x${codeOf(letter, 2)}` : `\\u{${codeOf(letter, 4)}}`));
}

/** Like `INVISIBLE`, but for what is usual in longer text: tabs, ends of lines, and the joiners within an emoji. */
const ODD = `((?![\\t\\n]|\\r\\n|(?<=[\\p{Extended_Pictographic}\\p{Emoji_Modifier}]\\ufe0f?)(?:\\u200d|\\ufe0f))${INVISIBLE})`;

/** Splits a text at its invisible characters, which are at the odd positions of the result. */
export function splitAtInvisible(text: string): string[] {
  return text.split(new RegExp(ODD, 'u'));
}
