// Keys and values are bytes. The gateway sends them in base64, which also identifies them here; people see text.

import { codeOf, visible } from './invisible';

// A byte order mark is part of what is stored.
const decoder = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true });
const encoder = new TextEncoder();

/** Bytes in base64, as the gateway's JSON has them. */
export type Base64 = string;

/** One key, or the keys from it up to `range_end`, as etcd's requests name them. */
export interface KeyRange {
  key: Base64;
  range_end?: Base64;
}

export function toBytes(base64: Base64): Uint8Array<ArrayBuffer> {
  const letters = atob(base64);
  const bytes = new Uint8Array(letters.length);
  for (let at = 0; at < bytes.length; at += 1) bytes[at] = letters.charCodeAt(at);
  return bytes;
}

export function fromBytes(bytes: Uint8Array): Base64 {
  let text = '';
  for (let at = 0; at < bytes.length; at += 0x8000) {
    text += String.fromCharCode(...bytes.subarray(at, at + 0x8000));
  }
  return btoa(text);
}

export function fromText(text: string): Base64 {
  return fromBytes(encoder.encode(text));
}

/** The text of bytes that are UTF-8. */
export function textOf(bytes: Uint8Array): string | undefined {
  try {
    return decoder.decode(bytes);
  } catch {
    return undefined;
  }
}

/**
 * A key as people read and type it. Bytes that are no text, backslashes, and spaces at its ends are written as `\xff`, invisible
 * characters as `\u{202e}`.
 */
export function keyText(key: Base64): string {
  const escaped = (letter: string) => `\\x${codeOf(letter, 2)}`;
  const text = textOf(toBytes(key));
  return text === undefined ? atob(key).replace(/[^ -~]|\\|^ | $/g, escaped) : visible(text.replace(/\\|^ | $/g, escaped));
}

/** The key that `keyText` shows as this text. */
export function keyOf(text: string): Base64 {
  const bytes = text.split(/(\\x[\da-fA-F]{2}|\\u\{(?:10[\da-fA-F]{4}|[\da-fA-F]{1,5})\})/).flatMap((part, at) => {
    if (at % 2 === 0) return [...encoder.encode(part)];
    return part[1] === 'x' ? [parseInt(part.slice(2), 16)] : [...encoder.encode(String.fromCodePoint(parseInt(part.slice(3), 16)))];
  });
  return fromBytes(Uint8Array.from(bytes));
}

/** The end of the range of all keys with this prefix, as etcd's requests name it. */
export function prefixEnd(prefix: Uint8Array): Uint8Array {
  for (let at = prefix.length - 1; at >= 0; at -= 1) {
    const byte = prefix[at] ?? 0;
    if (byte < 0xff) {
      const end = prefix.slice(0, at + 1);
      end[at] = byte + 1;
      return end;
    }
  }
  return Uint8Array.of(0);
}

/** The range of all keys with this prefix; the empty one has all keys. */
export function prefixRange(prefix: Base64): Required<KeyRange> {
  const bytes = toBytes(prefix);
  return { key: bytes.length === 0 ? 'AA==' : prefix, range_end: fromBytes(prefixEnd(bytes)) };
}

export function startsWith(bytes: Uint8Array, prefix: Uint8Array): boolean {
  return prefix.every((byte, at) => bytes[at] === byte);
}

export function compareBytes(a: Uint8Array, b: Uint8Array): number {
  const length = Math.min(a.length, b.length);
  for (let at = 0; at < length; at += 1) {
    const difference = (a[at] ?? 0) - (b[at] ?? 0);
    if (difference !== 0) return difference;
  }
  return a.length - b.length;
}
