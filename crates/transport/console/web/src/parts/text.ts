// Numbers and lists as people read them. `Intl` and the `toLocale` methods are avoided: each takes 30 ms when a browser first uses it.

const UNITS = ['B', 'kB', 'MB', 'GB', 'TB', 'PB', 'EB'];

/** A size as etcdctl writes it: in powers of 1000, with at least two digits. */
export function size(bytes: number): string {
  const whole = Math.round(bytes);
  let unit = 0;
  while (whole >= 1000 ** (unit + 1) && unit < UNITS.length - 1) unit += 1;
  const tenths = Math.round((whole * 10) / 1000 ** unit);
  if (unit > 0 && tenths < 100) return `${(tenths / 10).toFixed(1)} ${UNITS[unit]}`;
  // A half goes to the even number.
  return `${tenths % 20 === 5 ? Math.floor(tenths / 10) : Math.round(tenths / 10)} ${UNITS[unit]}`;
}

/** Names as in a sentence: "a, b and c". */
export function listed(names: string[]): string {
  return names.length < 2 ? names.join('') : `${names.slice(0, -1).join(', ')} and ${names.at(-1)}`;
}

export function count(value: number): string {
  return String(Math.round(value)).replace(/\B(?=(\d{3})+$)/g, '\u202f');
}

/** A number of things, such as "1 key" and "2 keys". */
export function things(value: number, name: string): string {
  return `${count(value)} ${name}${value === 1 ? '' : 's'}`;
}

/** A number with a unit only as large as needed: 1.2k, 3.4M. */
export function short(value: number): string {
  if (value === 0) return '0';
  const steps: [number, string][] = [
    [1e9, 'G'],
    [1e6, 'M'],
    [1e3, 'k'],
  ];
  const [step, letter] = steps.find(([from]) => Math.abs(value) >= from) ?? [1, ''];
  const scaled = value / step;
  return `${Math.abs(scaled) >= 99.5 || Number.isInteger(scaled) ? Math.round(scaled) : scaled.toPrecision(2)}${letter}`;
}

export function duration(seconds: number): string {
  if (seconds === 0) return '0';
  if (seconds < 0.001) return `${(seconds * 1e6).toFixed(0)} µs`;
  if (seconds < 1) return `${(seconds * 1e3).toFixed(seconds < 0.01 ? 1 : 0)} ms`;
  if (seconds < 120) return `${seconds.toFixed(seconds < 10 ? 1 : 0)} s`;
  if (seconds < 7200) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 172_800) return `${Math.floor(seconds / 3600)} h`;
  return `${Math.floor(seconds / 86_400)} days`;
}

/** A moment in the browser's time zone, as `2026-12-26 23:22:04`. Every page uses this format, and chart axes use parts of it. */
export function timestamp(milliseconds: number): string {
  const offset = new Date(milliseconds).getTimezoneOffset() * 60_000;
  return new Date(milliseconds - offset).toISOString().slice(0, 19).replace('T', ' ');
}

export const perSecond = (value: number) => `${short(value)}/s`;

/** A value in its unit, or a dash if it is unknown. */
export function known(value: number | undefined, unit: (value: number) => string): string {
  return value !== undefined && Number.isFinite(value) ? unit(value) : '–';
}

/** A text of more than `max` characters loses its middle. */
export function shortened(text: string, max = 1000): string {
  // A character has at most two code units, so the middle is never split into letters.
  const letters = [...(text.length > 4 * max ? text.slice(0, 2 * max) + text.slice(-2 * max) : text)];
  return letters.length > max ? [...letters.slice(0, max / 2), '…', ...letters.slice(-max / 2)].join('') : text;
}
